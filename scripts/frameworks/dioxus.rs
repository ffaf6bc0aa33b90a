#[tokio::main]
async fn main() -> Result<(), sites::Failure> {
    let (replica, listener) = sites::start().await?;
    Ok(run(replica, listener).await?)
}

#[post("/api/login", login: LoginSession)]
async fn log_in(user: String) -> Result<()> {
    Ok(sites::log_in(&login.0, &user)?)
}

#[get("/api/greeting", session: replica::Session)]
async fn greeting() -> Result<String> {
    Ok(sites::greeting(&session))
}

#[component]
fn App() -> Element {
    let greeting = use_loader(greeting)?;
    rsx! { "{greeting}" }
}
