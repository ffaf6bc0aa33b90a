//! Bodies that are the first to use the session, after the headers have left.

use axum::body::Body;
use futures_util::stream;
use replica::Replica;
use replica::testing::Browser;

use crate::sites::{default_store, page};

#[tokio::test]
async fn a_body_of_tower_sessions_is_personal_and_its_flush_holds() {
    use tower_sessions::Session;

    let node = Replica::local().await.unwrap();
    let store = default_store(&node);
    let login = async |session: Session| session.insert("user", "ada").await.unwrap();
    let logout = async |session: Session| {
        Body::from_stream(stream::once(async move {
            let user = session.get::<String>("user").await?;
            session.flush().await.map(|()| user.unwrap())
        }))
    };
    let mut browser = Browser::default();
    browser.get(&page(&store, login), "/").await;
    let answer = browser.get(&page(&store, logout), "/").await;
    assert_eq!(answer.body(), "ada");
    assert_eq!(answer.headers()["cache-control"], "no-store");
    assert_eq!(answer.headers()["vary"], "Cookie");
    assert_eq!(node.sessions_of("ada").await.unwrap(), []);
}

/// The library takes the entries out of the session before the body runs.
#[tokio::test]
async fn a_body_of_actix_session_is_personal_and_finds_no_entries() {
    use actix_session::{Session, SessionMiddleware};
    use actix_web::test::{TestRequest, call_service, init_service, read_body};
    use actix_web::{App, HttpResponse, cookie::Key, web};

    let store = default_store(&Replica::local().await.unwrap());
    let login = async |session: Session| session.insert("user", "ada").map(|()| "");
    let user = async |session: Session| {
        HttpResponse::Ok().streaming(stream::once(async move {
            session.get::<String>("user").map(|user| web::Bytes::from(format!("{user:?}")))
        }))
    };
    let app = App::new()
        .wrap(SessionMiddleware::new(store.clone(), Key::from(&[7; 64])))
        .wrap(store.middleware())
        .route("/", web::post().to(login))
        .route("/", web::get().to(user));
    let app = init_service(app).await;
    let login = call_service(&app, TestRequest::post().to_request()).await;
    let cookie = login.response().cookies().next().unwrap();
    let answer = call_service(&app, TestRequest::get().cookie(cookie).to_request()).await;
    assert_eq!(answer.headers().get("cache-control").unwrap(), "no-store");
    assert_eq!(answer.headers().get("vary").unwrap(), "Cookie");
    assert_eq!(read_body(answer).await, "None");
}
