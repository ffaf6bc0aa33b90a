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
) -> Result<()> {
    sites::log_in(&session, &login.user).map_err(to_loco)
}

async fn account(session: replica::Session) -> Result<String> {
    session.require_user().map_err(to_loco)?;
    Ok(session.csrf_token())
}

async fn change_account(session: replica::Session, token: String) -> Result<()> {
    session.check_csrf(&token).map_err(to_loco)
}

async fn log_out(replica::LoginSession(session): replica::LoginSession) {
    session.sign_out();
}
