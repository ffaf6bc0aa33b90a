//! The default of `resp.final`: the session keys of frameworks that never use an id again.
//!
//! Each pattern has a default prefix and the exact shape of a random id. connect-redis is missing,
//! because it deletes a rolling session at a late `save()`, and then stores that session again.

pub(crate) fn of_frameworks() -> Vec<String> {
    let hex = |digits| "[0-9a-f]".repeat(digits);
    // 32 bytes in base64 for URLs. The last letter ends with two bits of padding.
    let token = "[-0-9A-Z_a-z]".repeat(42) + "[AEIMQUYcgkosw048]";
    let uuid = format!("{}-{}-4{}-[89ab]{}-{}", hex(8), hex(4), hex(3), hex(3), hex(12));
    // Rack names a session by a version and the SHA-256 of its cookie.
    let rack_id = format!("2::{}", hex(64));
    vec![
        // Flask-Session
        format!("session:{token}"),
        format!("scs:session:{token}"),
        // The indexed repositories delete the keys beside this one while the session lives.
        format!("spring:session:sessions:{uuid}"),
        // redis-actionpack has no prefix, or the one in its manual, or the one of redis-rack.
        format!("session:{rack_id}"),
        format!("rack:session:{rack_id}"),
        rack_id,
    ]
}
