//! An application with actix-identity.

use actix_identity::{Identity, IdentityMiddleware};
use actix_session::SessionMiddleware;
use actix_web::cookie::{Cookie, Key};
use actix_web::dev::{Service, ServiceResponse};
use actix_web::test::{TestRequest, init_service, read_body};
use actix_web::{App, HttpMessage, HttpRequest, web};
use replica::Replica;
use replica_stores::ReplicaStore;

/// Returns the body, and the cookie if the response sets one.
async fn get<S>(
    app: &S,
    path: &str,
    cookie: Option<&Cookie<'static>>,
) -> (String, Option<Cookie<'static>>)
where
    S: Service<actix_http::Request, Response = ServiceResponse, Error = actix_web::Error>,
{
    let mut request = TestRequest::with_uri(path);
    if let Some(cookie) = cookie {
        request = request.cookie(cookie.clone());
    }
    let response = app.call(request.to_request()).await.unwrap();
    let cookie = response.response().cookies().next().map(Cookie::into_owned);
    (String::from_utf8(read_body(response).await.to_vec()).unwrap(), cookie)
}

async fn login(request: HttpRequest) -> &'static str {
    Identity::login(&request.extensions(), "ada".to_owned()).unwrap();
    "welcome"
}

async fn whoami(user: Option<Identity>) -> String {
    user.map_or_else(|| "nobody".to_owned(), |user| user.id().unwrap())
}

async fn logout(user: Identity) -> &'static str {
    user.logout();
    "bye"
}

#[tokio::test]
async fn actix_identity_signs_in_and_out() {
    let replica = Replica::local().await.unwrap();
    let store = ReplicaStore::new(&replica);
    let sessions = SessionMiddleware::new(store, Key::from(&[7; 64]));
    let app = App::new()
        .wrap(IdentityMiddleware::default())
        .wrap(sessions)
        .route("/", web::get().to(whoami))
        .route("/login", web::get().to(login))
        .route("/logout", web::get().to(logout));
    let app = init_service(app).await;

    let (_, phone) = get(&app, "/login", None).await;
    let (_, laptop) = get(&app, "/login", None).await;
    assert_eq!(get(&app, "/", phone.as_ref()).await.0, "ada");
    get(&app, "/logout", phone.as_ref()).await;
    assert_eq!(get(&app, "/", phone.as_ref()).await.0, "nobody");

    assert_eq!(get(&app, "/", laptop.as_ref()).await.0, "ada");
    assert_eq!(replica.end_all("ada").await.unwrap().ended, 1);
    assert_eq!(get(&app, "/", laptop.as_ref()).await.0, "nobody");
}
