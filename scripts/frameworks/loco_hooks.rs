fn app_name() -> &'static str {
    "my_app"
}

async fn boot(
    mode: loco_rs::boot::StartMode,
    environment: &Environment,
    config: loco_rs::config::Config,
) -> Result<loco_rs::boot::BootResult> {
    loco_rs::boot::create_app::<Self>(mode, environment, config).await
}

fn routes(_: &AppContext) -> loco_rs::controller::AppRoutes {
    let routes = Routes::new()
        .add("/", get(home))
        .add("/api/account", get(account).post(change_account))
        .add("/api/login", post(log_in))
        .add("/api/logout", post(log_out));
    loco_rs::controller::AppRoutes::with_default_routes().add_route(routes)
}

async fn connect_workers(_: &AppContext, _: &Queue) -> Result<()> {
    Ok(())
}

fn register_tasks(_: &mut loco_rs::task::Tasks) {}
