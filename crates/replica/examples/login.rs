//! Users with passwords. Run `cargo run --example login`, and log in as `ada` with `lovelace`.

use std::{collections::HashMap, sync::Arc};

use argon2::Argon2;
use argon2::password_hash::{PasswordHasher, PasswordVerifier, phc::PasswordHash};
use axum::extract::{Form, Query, State};
use axum::response::{Html, IntoResponse, Redirect};
use axum::{Router, routing::get, routing::post};
use replica::{
    AuthUser, Error, FailedRequest, LoginSession, Replica, SameOriginLayer, SessionLayer,
};

/// Password hashes by name. An application has them in its database.
type Users = Arc<HashMap<String, PasswordHash>>;

#[derive(serde::Deserialize)]
struct Login {
    user: String,
    password: String,
}

/// The query of the login page.
#[derive(serde::Deserialize)]
struct LoginQuery {
    next: Option<String>,
}

impl LoginQuery {
    /// The page that led to the login. Anybody can make a link to the login page, so a page of
    /// another site does not count. Browsers read `\` as `/`, and ignore tabs and line breaks.
    fn page(&self) -> &str {
        let is_ours = |page: &&str| {
            page.starts_with('/')
                && !page.starts_with("//")
                && !page.contains(['\\', '\t', '\r', '\n'])
        };
        self.next.as_deref().filter(is_ours).unwrap_or("/")
    }
}

async fn home(AuthUser(user): AuthUser) -> Html<String> {
    let user = user.as_str();
    Html(format!("<form method=post action=/logout>Hello, {user}. <button>Log out</button></form>"))
}

async fn form() -> Html<&'static str> {
    Html(
        "<form method=post><input name=user> <input name=password type=password> \
         <button>Log in</button></form>",
    )
}

async fn login(
    State(users): State<Users>,
    Query(query): Query<LoginQuery>,
    LoginSession(session): LoginSession,
    Form(login): Form<Login>,
) -> replica::Result<Redirect> {
    let check = move || is_valid(&users, &login).then_some(login.user);
    let user = tokio::task::spawn_blocking(check).await; // hashing is slow by design
    session.sign_in(&user.ok().flatten().ok_or(Error::NotSignedIn)?)?;
    Ok(redirect(query.page()))
}

fn is_valid(users: &Users, login: &Login) -> bool {
    let user = users.get(&login.user);
    // An unknown user takes as long as a known one, so the time does not tell who has an account.
    let hash = user.or_else(|| users.values().next());
    let verify = |hash| Argon2::default().verify_password(login.password.as_bytes(), hash);
    hash.is_some_and(|hash| verify(hash).is_ok()) && user.is_some()
}

async fn logout(LoginSession(session): LoginSession) -> Redirect {
    session.sign_out();
    Redirect::to("/")
}

fn to_login(request: &FailedRequest) -> Redirect {
    match request.uri.path() {
        "/login" => redirect(&request.uri.to_string()), // a wrong password: the same form again
        _ => Redirect::to(&format!("/login?next={}", request.encoded_page())),
    }
}

/// Redirects to a page that a visitor has named. The header `Location` takes only ASCII.
fn redirect(page: &str) -> Redirect {
    let mut location = String::new();
    for byte in page.bytes() {
        if byte.is_ascii_graphic() {
            location.push(byte.into());
        } else {
            location += &format!("%{byte:02X}");
        }
    }
    Redirect::to(&location)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let hash: PasswordHash = Argon2::default().hash_password(b"lovelace")?;
    let replica = Replica::local().await?;
    let sessions = SessionLayer::new(&replica).on_error(|error, request, response| {
        let Error::NotSignedIn = error else { return response };
        to_login(request).into_response()
    });
    let app = Router::new()
        .route("/", get(home))
        .route("/login", get(form).post(login))
        .route("/logout", post(logout))
        .layer(SameOriginLayer::new()) // against CSRF
        .layer(sessions.without_spare_cookies()) // no session begins before the login
        .with_state(Users::new(HashMap::from([("ada".to_owned(), hash)])));
    let address = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:8080".to_owned());
    let listener = tokio::net::TcpListener::bind(address).await?;
    println!("http://{}", listener.local_addr()?);
    Ok(replica.serve(listener, app).await?)
}
