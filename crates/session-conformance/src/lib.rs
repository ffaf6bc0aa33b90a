//! Tests of race conditions between requests of one browser, for any HTTP session layer and store.
//!
//! Write a small application with your layer, implement [`App`] for it, and let the macro write the
//! tests:
//!
//! ```ignore
//! session_conformance::session_conformance!(MyApp::start());
//! ```
//!
//! The application answers every path with one handler: it loads the session, waits for
//! [`Gate::pass`], and then does the [`Action`] of the path. It answers a read with the value, or
//! with an empty body if there is none.
#![warn(unnameable_types)]

mod browser;
mod race;

use std::future::Future;
use std::sync::Arc;

use tokio::sync::Notify;

pub use race::Race;

/// An application under test.
pub trait App {
    /// Handles a GET request. `cookies` is the value of the `Cookie` header; empty without cookies.
    fn get(&self, path: &str, cookies: &str) -> impl Future<Output = Response>;

    /// The gate that the handler passes.
    fn gate(&self) -> &Gate;

    /// Waits until unused sessions have expired, or moves the clock.
    fn expire_sessions(&self) -> impl Future<Output = ()>;
}

/// The application's response.
#[derive(Clone, Debug, Default)]
pub struct Response {
    /// HTTP status.
    pub status: u16,
    /// Values of the `Set-Cookie` headers.
    pub set_cookies: Vec<String>,
    /// The value that was read.
    pub body: String,
}

/// What a request does with its session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Returns an entry. The entry [`USER`] is the user who is signed in.
    Read(String),
    /// Sets an entry.
    Write(String, String),
    /// Signs a user in, and gives the session a new id.
    SignIn(String),
    /// Ends the session.
    SignOut,
}

/// The entry with the name of the user.
pub const USER: &str = "user";

impl Action {
    /// The action of a path, which may have a query.
    ///
    /// # Panics
    /// The path does not come from a [`Race`].
    #[must_use]
    pub fn of(path: &str) -> Self {
        let path = path.split_once('?').map_or(path, |(path, _)| path);
        let parts: Vec<_> = path.trim_start_matches('/').split('/').collect();
        match parts[..] {
            ["read", name] => Self::Read(name.to_owned()),
            ["write", name, value] => Self::Write(name.to_owned(), value.to_owned()),
            ["sign-in", user] => Self::SignIn(user.to_owned()),
            ["sign-out"] => Self::SignOut,
            _ => panic!("{path} is not a path that any race uses"),
        }
    }
}

/// Holds a slow request after it has loaded its session. Clones are the same gate.
#[derive(Clone, Debug, Default)]
pub struct Gate(Arc<GateState>);

#[derive(Debug, Default)]
struct GateState {
    has_arrived: Notify,
    is_open: Notify,
}

impl Gate {
    /// Waits if the request is a slow one.
    pub async fn pass(&self, path: &str) {
        if path.ends_with(SLOW) {
            self.0.has_arrived.notify_one();
            self.0.is_open.notified().await;
        }
    }
}

/// Query of a slow request.
const SLOW: &str = "?slow";

/// Writes a test for each [`Race`]. The argument starts a new application: an expression whose
/// value is a future of an [`App`].
#[macro_export]
macro_rules! session_conformance {
    ($start:expr) => {
        $crate::session_conformance!($start;
            parallel_writes ParallelWrites,
            write_during_slow_read WriteDuringSlowRead,
            sign_out_during_slow_write SignOutDuringSlowWrite,
            sign_out_during_slow_read SignOutDuringSlowRead,
            old_id_after_sign_in OldIdAfterSignIn,
            sign_in_during_slow_write SignInDuringSlowWrite,
            expiry_during_slow_write ExpiryDuringSlowWrite,
        );
    };
    ($start:expr; $($test:ident $race:ident,)*) => {$(
        #[test]
        fn $test() {
            let result = $crate::block_on(async { $crate::Race::$race.run(&$start.await).await });
            if let Err(failure) = result {
                panic!("{failure}");
            }
        }
    )*};
}

/// Runs a test of [`session_conformance!`].
///
/// # Panics
/// The system has no resources for a runtime.
#[doc(hidden)]
pub fn block_on<T>(test: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("cannot create a tokio runtime").block_on(test)
}
