//! "Your devices": users stay signed in on at most five devices, see where, and sign other devices
//! out. Run `cargo run --example devices`, and log in with two browsers.
//!
//! With `node.toml 127.0.0.1:8080` as arguments, it is a node of a cluster, and
//! `session.max_per_user` in that file is the limit. Passwords are in the example `login`.

use std::time::Duration;

use axum::extract::Form;
use axum::http::{HeaderMap, StatusCode, header::USER_AGENT};
use axum::response::{Html, IntoResponse, Redirect};
use axum::{Router, routing::get, routing::post};
use replica::{
    AuthUser, Config, Csrf, Error, LoginSession, Replica, Session, SessionHandle, SessionLayer,
    SignIn,
};

/// How long a device stays signed in, however seldom it is used.
const REMEMBERED: Duration = Duration::from_secs(14 * 24 * 3_600);

#[derive(serde::Deserialize)]
struct Login {
    user: String,
}

#[derive(serde::Deserialize)]
struct Device {
    handle: SessionHandle,
}

async fn form() -> Html<&'static str> {
    Html("<form method=post><input name=user> <button>Log in</button></form>")
}

async fn login(
    LoginSession(session): LoginSession,
    headers: HeaderMap,
    Form(login): Form<Login>,
) -> replica::Result<Redirect> {
    session.sign_in_with(&login.user, SignIn::new().remember(REMEMBERED))?;
    let browser = headers.get(USER_AGENT).and_then(|value| value.to_str().ok());
    session.set_label(browser.unwrap_or("unknown browser"))?;
    Ok(Redirect::to("/"))
}

async fn devices(
    AuthUser(user): AuthUser,
    session: Session,
    replica: Replica,
) -> replica::Result<Html<String>> {
    let csrf = format!("<input type=hidden name=csrf value={}>", session.csrf_token());
    let mut page = format!("<h1>Devices of {}</h1>", escape(&user));
    for device in replica.sessions_of(&user).await? {
        let label = escape(&device.label.unwrap_or_default());
        page += &match session.handle() == Some(device.handle) {
            true => format!("<p>{label} (this one)</p>"),
            false => format!(
                "<form method=post action=/end>{csrf}<input type=hidden name=handle value={}>\
                 {label} <button>Sign out</button></form>",
                device.handle
            ),
        };
    }
    page += &format!("<form method=post action=/others>{csrf}<button>Sign out all others</button>");
    Ok(Html(page))
}

async fn end(
    AuthUser(user): AuthUser,
    replica: Replica,
    Csrf(Form(device)): Csrf<Form<Device>>,
) -> axum::response::Result<Redirect> {
    if replica.end_one(&user, device.handle).await? {
        return Ok(Redirect::to("/"));
    }
    // The device may have a new session, with another handle.
    let page = Html("The list has changed, so nothing was signed out. <a href=/>Try again</a>");
    Err((StatusCode::CONFLICT, page).into())
}

async fn end_others(session: Session, _: Csrf) -> Redirect {
    session.sign_out_others();
    Redirect::to("/")
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;")
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut args = std::env::args().skip(1).collect::<Vec<_>>();
    let address = args.pop().unwrap_or_else(|| "127.0.0.1:8080".to_owned());
    let replica = match args.pop() {
        Some(file) => Replica::start(Config::load(file)?).await?,
        None => Replica::local_with("session.max_per_user = 5").await?,
    };
    let sessions = SessionLayer::new(&replica).on_error(|error, _, response| {
        let Error::NotSignedIn = error else { return response };
        Redirect::to("/login").into_response()
    });
    let app = Router::new()
        .route("/", get(devices))
        .route("/login", get(form).post(login))
        .route("/end", post(end))
        .route("/others", post(end_others))
        .layer(sessions);
    let listener = tokio::net::TcpListener::bind(address).await?;
    println!("http://{}", listener.local_addr()?);
    Ok(replica.serve(listener, app).await?)
}
