use axum::Form;
use axum::routing::{get, post};
use replica::LoginSession;

#[tokio::main]
async fn main() -> Result<(), sites::Failure> {
    let (replica, listener) = sites::start().await?;
    let log_in = async |LoginSession(session), Form(login): Form<sites::Login>| {
        sites::log_in(&session, &login.user)
    };
    let pages = Router::new()
        .route("/", get(async |session: Session| sites::greeting(&session)))
        .route("/api/login", post(log_in))
        .route("/api/renew", post(async |session: Session| session.renew()))
        .route("/api/logout", post(async |LoginSession(session)| session.sign_out()));
    // With this option, each poll would keep its user signed in.
    let sessions = SessionLayer::new(&replica).prolong_on_every_request();
    Ok(replica.serve(listener, with_socket_io(pages, sessions)).await?)
}

fn add_event_handlers(socket: &SocketRef, user: &str) {
    let user = user.to_owned();
    socket.on("who", async move |socket: SocketRef| {
        socket.emit("user", &user).expect("the client reads its messages");
    });
}
