//! Errors: one enum per operation, and [`Error`], which handlers can return for all of them.
//!
//! `Debug` prints the message, so a `main` that returns one of these errors shows one clear line.

use std::error::Error as StdError;
use std::fmt;

use session::{AttributeKind, AttributeName, EndReason, NameError};
use thiserror::Error;

use crate::config::ConfigError;

/// Result of the operations that a handler performs on a session.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why a node did not start.
#[derive(Error)]
#[non_exhaustive]
pub enum StartError {
    /// The configuration is invalid, or a file or address that it names cannot be used.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The network endpoint did not start, for a reason outside of the configuration.
    #[error(transparent)]
    Transport(transport::StartError),
    /// The system provides no random numbers.
    #[error("cannot get random numbers from the system: {0}")]
    Random(getrandom::Error),
    /// The certificate of a local node could not be issued.
    #[cfg(feature = "local")]
    #[error(transparent)]
    Certificate(transport::issue::IssueError),
    /// The system refuses the threads of the node, or the files that they need.
    #[error(
        "cannot start the threads of the node: {0}; raise the limits of threads and open files"
    )]
    Runtime(std::io::Error),
}

/// Why a session could not be opened.
#[derive(Error, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum OpenError {
    /// A node that may have the session did not answer. Try again.
    #[error("the session cannot be read now: a node that may hold it does not answer; try again")]
    Unavailable,
    /// The extractor was used outside of the layer.
    #[error("a handler asks for the session outside of SessionLayer: add the layer to its router")]
    NoLayer,
    /// A page of another origin has sent the request with a method such as POST, and no
    /// `SameOriginLayer` has let it through.
    #[error(
        "a request from another web site gets no session: if the site is trusted, give this route \
         a SameOriginLayer with trust or trust_if; a login callback must also call sign_in or renew"
    )]
    CrossOrigin,
    /// The request belongs to no [tenant](crate::Replica::tenant), or the tenant's name is invalid.
    #[error(
        "the tenant is unknown, or its name has other characters than letters, digits and -_.:[]"
    )]
    NoTenant,
    /// A login or a renewal has just replaced the id that the browser has sent. Return this error,
    /// and the layer lets the browser repeat the request with its new cookies.
    #[error("the session has just got a new id: repeat the request")]
    Replaced,
}

/// Why an attribute could not be written. Other edits of the request are not affected.
#[derive(Error)]
#[non_exhaustive]
pub enum WriteError {
    /// The attribute is of another kind, the session would be too large, or a similar conflict.
    #[error(transparent)]
    Refused(#[from] session::EditError),
    /// The name of an attribute or of a user is empty or too long.
    #[error(transparent)]
    Name(#[from] NameError),
    /// The name is reserved: this crate keeps its own data under it.
    #[error("this attribute name is reserved: use one that does not begin with \"replica.\"")]
    Reserved,
    /// The value cannot be encoded.
    #[error("the value for attribute {name:?} cannot be encoded: {source}")]
    Encode {
        /// The attribute.
        name: AttributeName,
        /// The error of the codec.
        source: Box<dyn StdError + Send + Sync>,
    },
    /// The request made more edits than fit into one commit.
    #[error("one request makes more than {max} edits: save in between")]
    TooMany {
        /// The limit.
        max: usize,
    },
    /// The codec cannot decode what it has encoded. JSON, for example, has no NaN and no infinity.
    #[error("the value for attribute {name:?} could not be read back, as with NaN: {source}")]
    Unreadable {
        /// The attribute.
        name: AttributeName,
        /// The error of the codec.
        source: Box<dyn StdError + Send + Sync>,
    },
}

/// Why an attribute could not be read.
#[derive(Error)]
#[non_exhaustive]
pub enum ReadError {
    /// The attribute is of another kind than the key.
    #[error("attribute {name:?} is a {is:?}, not a {wanted:?}: use a key of that kind")]
    Kind {
        /// The attribute.
        name: AttributeName,
        /// The kind of the attribute.
        is: AttributeKind,
        /// The kind of the key.
        wanted: AttributeKind,
    },
    /// The stored value cannot be decoded to the key's type.
    #[error("the value of attribute {name:?} cannot be decoded: {source}")]
    Decode {
        /// The attribute.
        name: AttributeName,
        /// The error of the codec.
        source: Box<dyn StdError + Send + Sync>,
    },
}

/// Why a commit failed.
#[derive(Error, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum CommitError {
    /// No node that can execute the commit answered, or `replication.ack_required` is set and the
    /// cluster has one member. Nothing was written.
    #[error("the session cannot be written now: too few nodes answer; try again")]
    Unavailable,
    /// A node received the commit but did not answer, or `replication.ack_required` is set and too
    /// few nodes acknowledged it. It may or may not have taken effect.
    #[error("it is not known whether the session was written: a node did not confirm the write")]
    Unknown,
    /// Memory for sessions is full, on this node or on another one that holds the session. New
    /// sessions cannot be created, and existing ones cannot grow. Nothing was written.
    #[error("memory for sessions is full, so nothing was written; try again later")]
    Full,
    /// The session has ended meanwhile. No write to it will be visible.
    #[error("the session has ended{}", reason_of(.0.as_ref()))]
    Gone(Option<EndReason>),
    /// The response is already sent, so the client could not learn its new id. Nothing was written.
    #[error("the response is already sent: a session cannot be created or get a new id any more")]
    TooLate,
    /// An edit conflicts with the writes of others. Nothing was written.
    #[error(transparent)]
    Refused(#[from] session::EditError),
    /// The user has as many sessions as `session.max_per_user` allows, so the sign-in failed.
    #[error("the user has too many sessions: sign out elsewhere first")]
    TooManySessions,
}

fn reason_of(reason: Option<&EndReason>) -> &'static str {
    match reason {
        Some(EndReason::Logout) => ": it was signed out",
        Some(EndReason::Forced) => ": it was forcibly ended",
        Some(EndReason::Rotated) => ": it was replaced at sign-in",
        Some(EndReason::MaxSessions) => ": its user has too many sessions",
        Some(EndReason::Evicted) => " to make room",
        Some(EndReason::Expired) => ": it was idle for too long",
        Some(EndReason::Conflict) | None => "",
    }
}

/// Why a node did not stop cleanly.
#[derive(Error, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum StopError {
    /// Handing over took longer than `node.drain_timeout`.
    #[error(
        "stopped before everything was handed over ({slots} slots and {sessions} sessions are \
         left): they lack a copy until the other nodes repair that; raise node.drain_timeout"
    )]
    NotHandedOver {
        /// Slots that this node still owned; there are 4,096.
        slots: usize,
        /// Sessions that it still held in other slots.
        sessions: usize,
    },
    /// Other nodes lacked writes after [`FLUSH_TIMEOUT`](crate::limits::FLUSH_TIMEOUT).
    #[error(
        "stopped before other nodes had all writes ({sessions} sessions and {slots} slots are \
         left): the last writes may be lost"
    )]
    NotFlushed {
        /// Sessions with missing writes, summed over all nodes.
        sessions: usize,
        /// Slots that may have missing writes, summed over all nodes; there are 4,096.
        slots: usize,
    },
    /// The disk of `persistence.dir` cannot be written, or has not answered for ten seconds.
    #[error(
        "stopped before the session log had all writes, because the disk of persistence.dir fails \
         or does not answer: check it, and delete this node's folder there if other nodes go on \
         serving"
    )]
    NotLogged,
}

/// Why [`Replica::serve`](crate::Replica::serve) ended, other than by a clean stop.
#[cfg(feature = "axum")]
#[derive(Error)]
#[non_exhaustive]
pub enum ServeError {
    /// The HTTP server failed.
    #[error("the HTTP server failed: {0}")]
    Http(#[from] std::io::Error),
    /// This node cannot continue; see [`Replica::failed`](crate::Replica::failed).
    #[error("this node cannot continue: {0}")]
    Failed(String),
    /// Other nodes still lacked writes of this node.
    #[error(transparent)]
    Stop(#[from] StopError),
}

/// The error of a handler that uses a session. Return it with `?`, and it becomes a response with
/// the right status.
///
/// # Example
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let replica = replica::Replica::local().await?;
/// # let session = replica.new_session();
/// use axum::response::IntoResponse;
/// use replica::Session;
///
/// async fn account(session: Session) -> replica::Result<String> {
///     let user = session.require_user()?;
///     Ok(format!("Hello, {}.", user.as_str()))
/// }
///
/// // In a test, with an anonymous session:
/// assert_eq!(account(session).await.into_response().status(), 401);
/// # Ok(()) }
/// ```
///
/// The body is one line of text. `SessionLayer::on_error` can show your own pages instead, or
/// redirect to your login page.
///
/// # With your own error type
///
/// Let this error make its own response. If you answer 500 for it, a visitor who only needs to sign
/// in sees a server error, and `on_error` is not called.
///
/// ```
/// use axum::http::StatusCode;
/// use axum::response::{IntoResponse, Response};
///
/// #[derive(Debug, thiserror::Error)]
/// enum AppError {
///     #[error(transparent)]
///     Session(#[from] replica::Error),
///     #[error("wrong user or password")]
///     WrongPassword,
/// }
///
/// impl IntoResponse for AppError {
///     fn into_response(self) -> Response {
///         match self {
///             Self::Session(error) => error.into_response(),
///             Self::WrongPassword => StatusCode::UNAUTHORIZED.into_response(),
///         }
///     }
/// }
///
/// assert_eq!(AppError::from(replica::Error::Csrf).into_response().status(), 403);
/// ```
///
/// If your type wraps `anyhow::Error`, get this error back with `downcast::<replica::Error>()`.
/// Without a type of your own, return `axum::response::Result`, which takes this error as well as a
/// `StatusCode`.
///
/// A few calls, such as `Register::named` and `Replica::open`, return a narrower error. Convert it
/// with `.map_err(replica::Error::from)?`.
///
/// # Statuses
///
/// | status | cause |
/// |---|---|
/// | 400 | The name of an attribute, a user or a tenant is invalid. |
/// | 401 | Nobody is signed in, or a refresh token was refused. |
/// | 403 | The request comes from another origin, or has a wrong CSRF token. |
/// | 409 | An edit conflicts with the stored attribute, or the user has too many sessions. |
/// | 410 | The session ended during the request. |
/// | 413 | The session would be too large. |
/// | 500 | Your program has a mistake, such as a missing layer or a value of another type. |
/// | 503 | The session cannot be read or written now. The visitor stays signed in, and can try again. |
#[derive(Error)]
#[non_exhaustive]
pub enum Error {
    /// The session could not be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// An attribute could not be written.
    #[error(transparent)]
    Write(#[from] WriteError),
    /// An attribute could not be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The commit failed.
    #[error(transparent)]
    Commit(#[from] CommitError),
    /// A refresh token was refused.
    #[error(transparent)]
    Refresh(#[from] RefreshError),
    /// The request has no session.
    #[error("there is no session")]
    NoSession,
    /// No user is signed in.
    #[error("nobody is signed in")]
    NotSignedIn,
    /// The form does not belong to this session.
    #[error("the form does not belong to this session: load the page again")]
    Csrf,
    /// A page of another origin has sent the request.
    #[error("the request comes from another web site: send it from a page of this one")]
    CrossOrigin,
}

impl From<NameError> for Error {
    fn from(error: NameError) -> Self {
        Self::Write(error.into())
    }
}

impl From<session::EditError> for Error {
    fn from(error: session::EditError) -> Self {
        Self::Write(error.into())
    }
}

macro_rules! debug_is_the_message {
    ($($error:ident),+) => {
        $(impl fmt::Debug for $error {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        })+
    };
}

debug_is_the_message!(ConfigError);
debug_is_the_message!(StartError, OpenError, WriteError, ReadError, CommitError, StopError, Error);

#[cfg(feature = "axum")]
debug_is_the_message!(ServeError);

/// Why a refresh token was refused. The user must sign in with a password.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum RefreshError {
    /// It is invalid, it has expired, or its user was signed out.
    #[error("the refresh token is no longer valid: sign in again")]
    Ended,
    /// It was used before, more than 30 seconds ago. Either this client or the earlier one has
    /// stolen it. All sessions that the token started have ended.
    #[error("the refresh token was used twice, so it may be stolen: sign in again")]
    Reused,
}
