const MESSAGE: replica::Register<String> = replica::Register::new("message");

#[tokio::main]
async fn main() -> Result<(), sites::Failure> {
    let (replica, listener) = sites::start().await?;
    Ok(run(replica, listener, LeptosOptions::builder().output_name("site").build()).await?)
}

fn is_code_right(code: &str) -> bool {
    code == "1815"
}

#[server(endpoint = "login")]
async fn log_in(user: String) -> Result<(), ServerFnError> {
    let LoginSession(session) = extract().await?;
    Ok(sites::log_in(&session, &user)?)
}

#[server(endpoint = "logout")]
async fn log_out() -> Result<(), ServerFnError> {
    let LoginSession(session) = extract().await?;
    session.sign_out();
    Ok(())
}

#[server(endpoint = "submit")]
async fn submit(csrf: String) -> Result<(), ServerFnError> {
    let session: Session = extract().await?;
    session.check_csrf(&csrf)?;
    Ok(session.set(MESSAGE, "Saved.")?)
}

/// Shows a text that takes a while, as after a query. By then a streamed page has sent its headers.
fn slow_text(text: fn(&Session) -> String) -> impl IntoView {
    let text = OnceResource::new(async move {
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        match extract::<Session>().await {
            Ok(session) => text(&session),
            Err(error) => error.to_string(),
        }
    });
    view! { <Suspense>{Suspend::new(text.into_future())}</Suspense> }
}

#[component]
fn Home() -> impl IntoView {
    slow_text(sites::greeting)
}

#[component]
fn FormPage() -> impl IntoView {
    slow_text(|session| {
        let message = session.take(MESSAGE).unwrap_or_else(|error| Some(error.to_string()));
        format!("Token {}. {}", session.csrf_token(), message.as_deref().unwrap_or("No message."))
    })
}
