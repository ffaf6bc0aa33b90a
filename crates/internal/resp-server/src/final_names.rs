//! The patterns of `resp.final`, and what the log says when one of them drops a write.

use std::sync::Once;

use resp::Pattern;

pub(crate) struct FinalNames {
    patterns: Vec<FinalPattern>,
    /// The node that gets a deletion decides, and it may have other patterns.
    foreign_report: Once,
}

struct FinalPattern {
    text: String,
    pattern: Pattern,
    report: Once,
}

impl FinalNames {
    pub(crate) fn new(configured: Option<&[String]>) -> Self {
        let mut patterns = Vec::new();
        for text in configured.map_or_else(|| vec![of_spring_session()], <[String]>::to_vec) {
            let pattern = Pattern::new(text.clone());
            patterns.push(FinalPattern { text, pattern, report: Once::new() });
        }
        Self { patterns, foreign_report: Once::new() }
    }

    pub(crate) fn matches(&self, name: &[u8]) -> bool {
        self.find(name).is_some()
    }

    /// Logs the first dropped write of each pattern, without the name: that is a session id.
    pub(crate) fn report_dropped_write(&self, name: &[u8]) {
        let warn = |pattern: &str| {
            tracing::warn!(
                "dropped a write to a deleted key, because {pattern} in resp.final matches it. That \
                 keeps a logout final. But if users lose logins or carts, the application writes \
                 to ids that it has deleted: remove the pattern on all nodes"
            );
        };
        match self.find(name) {
            Some(found) => found.report.call_once(|| warn(&format!("{:?}", found.text))),
            None => self.foreign_report.call_once(|| warn("a pattern of another node")),
        }
    }

    fn find(&self, name: &[u8]) -> Option<&FinalPattern> {
        self.patterns.iter().find(|it| it.pattern.matches(name))
    }
}

/// The default: Spring Session's default prefix, and the exact shape of a random UUID. Its indexed
/// repositories delete the keys beside this one while the session lives.
///
/// Other frameworks delete a session and then write it again, as at a login, and would lose that.
fn of_spring_session() -> String {
    let hex = |digits| "[0-9a-f]".repeat(digits);
    let uuid = format!("{}-{}-4{}-[89ab]{}-{}", hex(8), hex(4), hex(3), hex(3), hex(12));
    format!("spring:session:sessions:{uuid}")
}
