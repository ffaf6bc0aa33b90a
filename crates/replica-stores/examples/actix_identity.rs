//! Users with passwords, with actix-identity and actix-session. Log in as `ada` with `lovelace`.
//!
//! `cargo run -p replica-stores --example actix_identity` runs alone; with `node.toml
//! 127.0.0.1:8080` as arguments, it is a node of a cluster.

mod users;

use actix_identity::{Identity, IdentityMiddleware};
use actix_session::{Session, SessionMiddleware};
use actix_web::web::{self, Data, Form, Html, Redirect};
use actix_web::{App, Either, HttpMessage as _, HttpRequest, HttpServer};
use actix_web::{cookie::Key, http::StatusCode};
use replica::{Config, Replica, shutdown_signal};
use replica_stores::ReplicaStore;
use users::{LOGIN_FORM, Login};

type Page = actix_web::Result<Either<Html, Redirect>>;

async fn home(user: Option<Identity>, session: Session) -> Page {
    let Some(user) = user else { return Ok(Either::Right(Redirect::to("/login").see_other())) };
    let visits = session.get("visits")?.unwrap_or(0) + 1;
    session.insert("visits", visits)?;
    Ok(Either::Left(Html::new(format!(
        "<form method=post action=/logout>Hello, {}. Visit {visits}. <button>Log \
         out</button></form>",
        user.id()?
    ))))
}

async fn login(request: HttpRequest, Form(login): Form<Login>) -> actix_web::Result<Redirect> {
    let user = web::block(|| login.verify()).await?;
    let Some(user) = user else { return Ok(Redirect::to("/login").see_other()) };
    Identity::login(&request.extensions(), user)?;
    Ok(Redirect::to("/").see_other())
}

async fn logout(user: Identity) -> Redirect {
    user.logout();
    Redirect::to("/login").see_other()
}

/// For load balancers.
async fn health(replica: Data<Replica>) -> (String, StatusCode) {
    let health = replica.health();
    let is_ready = health.is_ready();
    (health.to_string(), if is_ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE })
}

#[actix_web::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    tracing_subscriber::fmt().with_env_filter("info").init();
    let mut args = std::env::args().skip(1);
    let replica = match args.next() {
        Some(file) => Replica::start(Config::load(file)?).await?,
        None => Replica::local().await?,
    };
    let data = Data::new(replica.clone());
    let store = ReplicaStore::new(&replica);
    let server = HttpServer::new(move || {
        // Your application has its own key. All nodes need the same one.
        let sessions = SessionMiddleware::new(store.clone(), Key::from(&[7; 64]));
        App::new()
            .app_data(data.clone())
            .wrap(IdentityMiddleware::default())
            .wrap(sessions)
            .wrap(store.middleware())
            .route("/", web::get().to(home))
            .route("/login", web::get().to(async || Html::new(LOGIN_FORM)))
            .route("/login", web::post().to(login))
            .route("/logout", web::post().to(logout))
            .route("/health", web::get().to(health))
    });
    let server = server.shutdown_signal(replica.drain_on(shutdown_signal()));
    let server = server.bind(args.next().unwrap_or_else(|| "127.0.0.1:8080".into()))?;
    println!("http://{}", server.addrs()[0]);
    tokio::select! {
        served = server.run() => served?,
        reason = replica.failed() => return Err(reason.into()),
    }
    Ok(replica.stop().await?) // hands its sessions over
}
