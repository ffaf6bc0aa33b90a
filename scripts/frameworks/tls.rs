use axum::Form;
use axum::routing::{get, post};
use replica::{LoginSession, SameOriginLayer, Session, SessionLayer};

#[tokio::main]
async fn main() -> Result<(), sites::Failure> {
    let (replica, listener) = sites::start().await?;
    let log_in = async |LoginSession(session), Form(login): Form<sites::Login>| {
        sites::log_in(&session, &login.user)
    };
    let app = Router::new()
        .route("/", get(async |session: Session| sites::greeting(&session)))
        .route("/api/login", post(log_in))
        .route("/api/logout", post(async |LoginSession(session)| session.sign_out()))
        .layer(SameOriginLayer::new())
        .layer(SessionLayer::new(&replica));
    let tls = RustlsConfig::from_pem_file("site.pem", "site.key").await?;
    let address = listener.local_addr()?;
    drop(listener);
    Ok(run(replica, address, tls, app).await?)
}
