//! The application that the browsers visit.

use axum::Router;
use axum::extract::{Path, Request};
use axum::http::StatusCode;
use axum::middleware::map_request;
use axum::routing::{any, get, post};
use replica::{
    AuthUser, Error, LoginSession, Replica, SameOriginLayer, Session, SessionLayer, SignIn,
};

use crate::support::{COUNT, HEADER, MONTH, THEME, streamed, user_of};

/// The last digits of the users whose "stay signed in" is rolling.
const ROLLING_USERS: [char; 4] = ['2', '4', '6', '8'];

pub(super) fn layer(node: &Replica, keeps_user: bool) -> SessionLayer {
    let layer = SessionLayer::new(node).session_header_or_cookies(HEADER);
    if keeps_user { layer.keep_user_across_sites() } else { layer }
}

pub(super) fn app(sessions: SessionLayer) -> Router {
    type Form = Path<(String, String, bool, u16)>;
    let status = |code| Ok::<_, Error>(StatusCode::from_u16(code).unwrap());
    let login = async move |LoginSession(session), Path((csrf, user, remember, code)): Form| {
        session.check_csrf(&csrf)?;
        let options = match remember {
            true if user.ends_with(ROLLING_USERS) => SignIn::new().remember_rolling(MONTH),
            true => SignIn::new().remember(MONTH),
            false => SignIn::new(),
        };
        session.sign_in_with(&user, options)?;
        status(code)
    };
    let logout = async move |LoginSession(session), Path((csrf, _, flash, code)): Form| {
        session.check_csrf(&csrf)?;
        session.sign_out();
        if flash {
            session.set(THEME, "You are signed out")?;
        }
        status(code)
    };
    let form = async |session: Session| session.add(COUNT, 1).map(|_| session.csrf_token());
    let send = async |session: Session, Path(csrf): Path<String>| session.check_csrf(&csrf);
    let link = async |session: Session, Path(code): Path<String>| session.set(THEME, code);
    let code = async |session: Session| session.get(THEME).map(Option::unwrap_or_default);
    let plain_login = async |LoginSession(session),
                             Path((user, remember)): Path<(String, bool)>| {
        let options = if remember { SignIn::new().remember(MONTH) } else { SignIn::new() };
        session.sign_in_with(&user, options)
    };
    let result = async |session: Session, Path(code): Path<String>| {
        session.renew();
        session.set(THEME, code)
    };
    Router::new()
        .route("/plain-login/{user}/{remember}", any(plain_login))
        .route("/plain-logout", get(async |LoginSession(session)| session.sign_out()))
        .route("/result/{code}", post(result))
        .route("/link/{code}", get(link))
        .route("/code", get(code))
        .route("/form", get(form).post(form))
        .route("/single-logout", post(async |session: Session| session.sign_out()))
        .route("/stream", get(async |request: Request| streamed(request, user_of)))
        .route("/send/{csrf}", get(send))
        .route("/login/{csrf}/{user}/{remember}/{status}", get(login))
        .route("/logout/{csrf}/{user}/{flash}/{status}", get(logout))
        .route("/renew", get(async |session: Session| session.renew()))
        .route("/user", get(async |session: Session| user_of(&session)))
        .route("/account", get(async |AuthUser(user): AuthUser| user.to_string()))
        .layer(SameOriginLayer::new().trust_if(|_| true))
        .route("/unguarded-login", post(async |session: Session| session.sign_in("eve")))
        .layer(sessions)
}

/// The application inside a second layer, whose middleware asks for the session too.
pub(super) fn nested_app(sessions: SessionLayer) -> Router {
    let middleware = map_request(async |_: LoginSession, request: Request| request);
    let callbacks = SameOriginLayer::new().trust_if(|origin| origin == "null");
    app(sessions.clone()).layer(middleware).layer(callbacks).layer(sessions)
}
