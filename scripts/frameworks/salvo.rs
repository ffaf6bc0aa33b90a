#[tokio::main]
async fn main() -> Result<(), sites::Failure> {
    let (replica, listener) = sites::start().await?;
    let pages = Router::new()
        .get(home)
        .push(Router::with_path("api/login").post(log_in))
        .push(Router::with_path("api/logout").post(log_out));
    Ok(run(replica, listener.try_into()?, pages).await?)
}

#[handler]
async fn home(request: &mut Request) -> Result<String, StatusCode> {
    Ok(sites::greeting(&session(request).await?))
}

#[handler]
async fn log_in(request: &mut Request) -> Result<(), StatusCode> {
    let user: String = request.form("user").await.ok_or(StatusCode::BAD_REQUEST)?;
    sites::log_in(&session(request).await?, &user).map_err(|error| error.status())
}

#[handler]
async fn log_out(request: &mut Request) -> Result<(), StatusCode> {
    session(request).await?.sign_out();
    Ok(())
}
