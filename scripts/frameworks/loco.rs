struct App;

#[tokio::main]
async fn main() -> Result<()> {
    loco_rs::cli::main::<App>().await
}

async fn home(session: replica::Session) -> String {
    sites::greeting(&session)
}

async fn log_in(
    replica::LoginSession(session): replica::LoginSession,
    Form(login): Form<sites::Login>,
) -> replica::Result<()> {
    sites::log_in(&session, &login.user)
}

async fn log_out(replica::LoginSession(session): replica::LoginSession) {
    session.sign_out();
}
