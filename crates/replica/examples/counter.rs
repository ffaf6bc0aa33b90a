//! Counts visits, and remembers a theme and the user.
//!
//! Without arguments it runs alone; with an HTTP address, it is a node of a cluster.

use axum::{
    Router,
    routing::{get, post},
};
use replica::{
    Config, Counter, LoginSession, Register, Replica, SameOriginLayer, Session, SessionLayer,
};

const VISITS: Counter = Counter::new("visits"); // concurrent additions are summed
const THEME: Register<String> = Register::new("theme"); // the last write wins

async fn visit(session: Session) -> replica::Result<String> {
    let visits = session.add(VISITS, 1)?;
    let theme = session.get(THEME)?.unwrap_or_else(|| "light".into());
    let user = session.user().map_or_else(|| "guest".into(), |user| user.as_str().to_owned());
    Ok(format!("Hello, {user}. Visit {visits}, theme {theme}."))
}

async fn set_theme(session: Session, theme: String) -> replica::Result<()> {
    session.set(THEME, theme)
}

async fn login(LoginSession(session): LoginSession, user: String) -> replica::Result<()> {
    session.sign_in(&user) // a fresh id; the old one is refused from now on
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let (log, _guard) = tracing_appender::non_blocking(std::io::stdout()); // never stops the node
    tracing_subscriber::fmt().with_env_filter("info").with_writer(log).init();
    let address = std::env::args().nth(1);
    let replica = match address {
        Some(_) => Replica::start(Config::from_env()?).await?,
        None => Replica::local().await?, // alone, for a first try and for tests
    };
    let app = Router::new()
        .route("/", get(visit))
        .route("/theme", post(set_theme))
        .route("/login", post(login))
        .layer(SameOriginLayer::new()) // refuses the forms of other sites
        .layer(SessionLayer::new(&replica));
    let address = address.unwrap_or_else(|| "127.0.0.1:8080".into());
    let listener = tokio::net::TcpListener::bind(address).await?;
    tracing::info!("http://{}", listener.local_addr()?);
    Ok(replica.serve(listener, app).await?) // until Ctrl-C, then a clean stop
}
