#[tokio::main]
async fn main() -> Result<(), sites::Failure> {
    let (replica, listener) = sites::start().await?;
    let pages = Route::new()
        .at("/", poem::get(home))
        .at("/api/login", poem::post(log_in))
        .at("/api/logout", poem::post(log_out));
    Ok(run(replica, TcpAcceptor::from_tokio(listener)?, pages).await?)
}

#[poem::handler]
async fn home(request: &Request) -> poem::Result<String> {
    Ok(sites::greeting(&session(request).await?))
}

#[poem::handler]
async fn log_in(request: &Request, login: poem::web::Form<sites::Login>) -> poem::Result<()> {
    Ok(sites::log_in(&session(request).await?, &login.user).map_err(|error| error.status())?)
}

#[poem::handler]
async fn log_out(request: &Request) -> poem::Result<()> {
    session(request).await?.sign_out();
    Ok(())
}
