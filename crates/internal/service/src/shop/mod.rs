//! A minimal shop for browsers, with one attribute of each kind.
//!
//! Every change is a form with a CSRF token. The response is the state as JSON if the client
//! accepts that, otherwise a redirect to the page.

mod html;

use axum::extract::{FromRequest, FromRequestParts, Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{get, post};
use axum::{Form, Json, Router};
use replica::{Counter, Csrf, Error, LoginSession, Register, Replica, Session, SessionLayer, Set};
use serde::Serialize;
use serde::de::{Deserialize, DeserializeOwned};

const VISITS: Counter = Counter::new("shop visits");
const THEME: Register<String> = Register::new("shop theme");
const CART: Set<String> = Set::new("shop cart");

/// Maximum length of a name, item or theme, in characters.
const TEXT_CHARS_MAX: usize = 64;

/// Maximum number of items in a cart.
const ITEMS_MAX: usize = 40;

/// Routes of the page and its forms.
pub(crate) fn routes(replica: &Replica) -> Router {
    Router::new()
        .route("/", get(page))
        .route("/shop/state", get(state))
        .route("/shop/login", post(login))
        .route("/shop/logout", post(logout))
        .route("/shop/visit", post(visit))
        .route("/shop/theme", post(theme))
        .route("/shop/add", post(add))
        .route("/shop/remove", post(remove))
        .layer(SessionLayer::new(replica))
        .route("/shop/held", get(is_held))
        .with_state(replica.clone())
}

/// The state of the shop as the page shows it.
#[derive(Serialize)]
struct Shop {
    node: String,
    user: Option<String>,
    visits: i64,
    theme: Option<String>,
    cart: Vec<String>,
    /// CSRF token for the forms.
    csrf: String,
}

impl Shop {
    /// The state of a session, including the changes of this request.
    fn of(session: &Session, replica: &Replica) -> Result<Self, Error> {
        let mut cart = session.items(CART)?;
        cart.sort_unstable();
        Ok(Self {
            node: replica.name().to_owned(),
            user: session.user().map(|user| user.as_str().to_owned()),
            visits: session.count(VISITS)?,
            theme: session.get(THEME)?,
            cart,
            csrf: session.csrf_token(),
        })
    }
}

type Answer = Result<Response, Error>;

/// A submitted form with a valid CSRF token.
struct CheckedForm<T> {
    replica: Replica,
    session: Session,
    fields: T,
    wants_json: bool,
}

impl<T: DeserializeOwned> FromRequest<Replica> for CheckedForm<T> {
    type Rejection = Response;

    async fn from_request(request: Request, replica: &Replica) -> Result<Self, Response> {
        let wants_json = wants_json(request.headers());
        let (mut parts, body) = request.into_parts();
        // `LoginSession` also accepts an unavailable session, so that a login or logout need not
        // wait for it. Other edits are then refused at the end of the request.
        let session = LoginSession::from_request_parts(&mut parts, replica).await;
        let LoginSession(session) = session.map_err(IntoResponse::into_response)?;
        let form = Csrf::<Form<T>>::from_request(Request::from_parts(parts, body), replica);
        let Csrf(Form(fields)) = form.await.map_err(explain_bad_text)?;
        Ok(Self { replica: replica.clone(), session, fields, wants_json })
    }
}

/// Replaces the message of the form's parser, which speaks to programmers.
fn explain_bad_text(rejection: Response) -> Response {
    if rejection.status() != StatusCode::UNPROCESSABLE_ENTITY {
        return rejection;
    }
    let text = format!("this text is blank or too long: type 1 to {TEXT_CHARS_MAX} characters");
    (rejection.status(), text).into_response()
}

fn wants_json(headers: &HeaderMap) -> bool {
    let accept = headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok());
    accept.is_some_and(|accept| accept.contains("application/json"))
}

impl<T> CheckedForm<T> {
    /// The response to an accepted form.
    fn done(&self) -> Answer {
        if self.wants_json {
            return Ok(Json(Shop::of(&self.session, &self.replica)?).into_response());
        }
        Ok(Redirect::to("/").into_response())
    }
}

/// A non-empty string of limited length.
struct Text(String);

impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let text = text.trim();
        if text.is_empty() || text.chars().count() > TEXT_CHARS_MAX {
            return Err(serde::de::Error::custom("blank or too long"));
        }
        Ok(Self(text.to_owned()))
    }
}

#[derive(serde::Deserialize)]
struct EmptyForm {}

#[derive(serde::Deserialize)]
struct User {
    user: Text,
}

#[derive(serde::Deserialize)]
struct Theme {
    theme: Text,
}

#[derive(serde::Deserialize)]
struct Item {
    item: Text,
}

async fn page(State(replica): State<Replica>, session: Session) -> Answer {
    Ok(html::page(&Shop::of(&session, &replica)?).into_response())
}

async fn state(State(replica): State<Replica>, session: Session) -> Answer {
    Ok(Json(Shop::of(&session, &replica)?).into_response())
}

async fn login(form: CheckedForm<User>) -> Answer {
    form.session.sign_in(&form.fields.user.0)?;
    form.done()
}

/// Whether this node holds the visitor's session. The page of the demo marks these nodes. An
/// extractor would open the session, and thereby copy it to this node.
async fn is_held(State(replica): State<Replica>, headers: HeaderMap) -> Json<bool> {
    let name = &replica.cookie().name;
    let cookies = headers.get_all(header::COOKIE).iter();
    let cookies = cookies.filter_map(|cookies| str::from_utf8(cookies.as_bytes()).ok());
    let pairs = cookies.flat_map(|cookies| cookies.split("; ")).filter_map(|c| c.split_once('='));
    let mut ids = pairs.filter(|(found, _)| found == name).filter_map(|(_, id)| id.parse().ok());
    Json(ids.any(|id| replica.holds(&id)))
}

/// The next state belongs to a new session; the page requests it.
async fn logout(form: CheckedForm<EmptyForm>) -> Answer {
    form.session.sign_out();
    if form.wants_json {
        return Ok(StatusCode::NO_CONTENT.into_response());
    }
    Ok(Redirect::to("/").into_response())
}

async fn visit(form: CheckedForm<EmptyForm>) -> Answer {
    form.session.add(VISITS, 1)?;
    form.done()
}

async fn theme(form: CheckedForm<Theme>) -> Answer {
    form.session.set(THEME, form.fields.theme.0.clone())?;
    form.done()
}

async fn add(form: CheckedForm<Item>) -> Answer {
    if form.session.items(CART)?.len() >= ITEMS_MAX {
        return Ok((StatusCode::UNPROCESSABLE_ENTITY, "the cart is full").into_response());
    }
    form.session.insert(CART, form.fields.item.0.clone())?;
    form.done()
}

async fn remove(form: CheckedForm<Item>) -> Answer {
    form.session.withdraw(CART, form.fields.item.0.clone())?;
    form.done()
}
