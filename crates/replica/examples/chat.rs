//! A chat whose open pages close when their user logs out, on any device. Run
//! `cargo run --example chat`, and open it in two windows. Passwords and CSRF tokens are in the
//! example `login`.

use std::convert::Infallible;

use axum::extract::{Form, State};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{Html, Redirect};
use axum::{Router, routing::get, routing::post};
use futures_util::{Stream, stream};
use replica::{AuthUser, LoginSession, Replica, SameOriginLayer, SessionLayer};
use tokio::sync::broadcast::{Sender, error::RecvError};

const PAGE: &str = "<form method=post action=/login><input name=user><button>Log in</button></form>
<form method=post action=/logout><button>Log out</button></form>
<form method=post action=/say target=none><input name=text><button>Say</button></form>
<iframe name=none hidden></iframe><pre></pre><script>
const show = text => document.querySelector('pre').append(text + '\\n');
const events = new EventSource('/events');
events.onmessage = event => show(event.data);
events.onerror = () => { events.close(); show('You are signed out.'); };
</script>";

#[derive(serde::Deserialize)]
struct Login {
    user: String,
}

#[derive(serde::Deserialize)]
struct Message {
    text: String,
}

/// The layer ends this stream when the session ends.
async fn events(
    AuthUser(_): AuthUser,
    State(chat): State<Sender<String>>,
) -> Sse<impl Stream<Item = Result<Event, Infallible>>> {
    let messages = stream::unfold(chat.subscribe(), async |mut messages| {
        let text = match messages.recv().await {
            Ok(text) => text,
            Err(RecvError::Lagged(count)) => format!("({count} messages were skipped)"),
            Err(RecvError::Closed) => return None,
        };
        Some((Ok(Event::default().data(text)), messages))
    });
    Sse::new(messages).keep_alive(KeepAlive::default())
}

async fn say(
    AuthUser(user): AuthUser,
    State(chat): State<Sender<String>>,
    Form(message): Form<Message>,
) {
    let _ = chat.send(format!("{}: {}", user.as_str(), message.text)); // fails without listeners
}

async fn login(
    LoginSession(session): LoginSession,
    Form(login): Form<Login>,
) -> replica::Result<Redirect> {
    session.sign_in(&login.user)?;
    Ok(Redirect::to("/"))
}

async fn logout(LoginSession(session): LoginSession) -> Redirect {
    session.sign_out();
    Redirect::to("/")
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let replica = Replica::local().await?;
    let app = Router::new()
        .route("/", get(Html(PAGE)))
        .route("/events", get(events))
        .route("/say", post(say))
        .route("/login", post(login))
        .route("/logout", post(logout))
        .layer(SameOriginLayer::new())
        .layer(SessionLayer::new(&replica))
        .with_state(Sender::new(100));
    let address = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:8080".to_owned());
    let listener = tokio::net::TcpListener::bind(address).await?;
    println!("http://{}", listener.local_addr()?);
    Ok(replica.serve(listener, app).await?)
}
