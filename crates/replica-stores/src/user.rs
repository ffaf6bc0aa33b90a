//! Finds the signed-in user among the entries of a record.

use serde_json::Value;

use crate::changes::Data;

/// The entry in which actix-identity keeps the user by default.
const ACTIX_IDENTITY: &str = "actix_identity.user_id";

/// The entry in which axum-login keeps the user by default.
const AXUM_LOGIN: &str = "axum-login.data";

/// The user who is signed in. `own_entry` is the entry that the application has named.
pub(crate) fn user_of(data: &Data, own_entry: Option<&str>) -> Option<String> {
    let own = own_entry.and_then(|name| data.get(name));
    let user = own
        .map(|own| user_of_axum_login(own).unwrap_or(own))
        .or_else(|| data.get(AXUM_LOGIN)?.get("user_id"))
        .or_else(|| data.get(ACTIX_IDENTITY))
        .or_else(|| data.values().filter_map(user_of_axum_login).find(|user| !user.is_null()))
        .filter(|user| !user.is_null())?;
    Some(user.as_str().map_or_else(|| user.to_string(), str::to_owned))
}

/// The entry of axum-login may have any name (`with_data_key`), but always has these two fields.
fn user_of_axum_login(entry: &Value) -> Option<&Value> {
    let fields = entry.as_object()?;
    fields.get("user_id").filter(|_| fields.len() == 2 && fields.contains_key("auth_hash"))
}
