//! The time of a sign-in, which outlasts new ids and "stay signed in".

use session::reserved::{RENEWED, SIGNED_IN, STARTED_BY};
use session::{AttributeName, Edit, Session as Data, Time};

pub(super) const ATTRIBUTE: AttributeName = AttributeName::from_static(SIGNED_IN);

/// When the user of this session signed in, if that is known.
pub(in crate::session) fn of(data: &Data) -> Option<Time> {
    data.header.user.as_ref()?;
    let is_first =
        [RENEWED, STARTED_BY].iter().all(|name| data.attributes.register(name).is_none());
    data.recorded_sign_in().or_else(|| is_first.then(|| data.header.created.hlc.time()))
}

pub(in crate::session) fn to_edit(time: Time) -> Edit {
    Edit::SetRegister(ATTRIBUTE, time.0.to_be_bytes().as_slice().into())
}
