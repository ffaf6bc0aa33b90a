//! Listing, limiting and ending the sessions of one user. Their keys share a prefix, so
//! one slot has all of them, and every owner of that slot can answer.

mod device;
mod keys;
mod limit;
mod list;
mod refresh_token;
mod sign_out;

pub(crate) use device::{device_deadline, ended_device};
pub(crate) use keys::{creates_sole_session, expires_at, is_plain_write, only_sets_expiry};
pub(crate) use limit::UserLimits;
pub(crate) use list::{count_sessions, list_sessions};
pub(crate) use refresh_token::{
    ends_linked_to, ends_refresh_token, is_exchange, is_refresh_token, is_repeatable, linked_ends,
};
pub(crate) use sign_out::{ends_of_user, is_from_future, sign_out_tombstone};
