//! Debounced log lines.

use std::time::Duration;

/// A message is logged once it has not changed for this time. Nodes that start together pass
/// through several states faster than this.
const QUIET: Duration = Duration::from_secs(1);

/// Decides when a status message is logged: once, and again after a change.
#[derive(Debug, Default)]
pub(crate) struct Debounced {
    text: Option<String>,
    /// `None` once the text was logged.
    due: Option<Duration>,
}

impl Debounced {
    /// Takes the current text. Returns it if it must be logged now.
    pub(crate) fn update(&mut self, text: Option<String>, now: Duration) -> Option<&str> {
        if self.text != text {
            self.text = text;
            self.due = Some(now + QUIET);
        }
        self.due.take_if(|due| *due <= now)?;
        self.text.as_deref()
    }

    /// True if the current text was logged.
    pub(crate) const fn is_logged(&self) -> bool {
        self.text.is_some() && self.due.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_logged_once_stable_and_again_after_a_change() {
        let mut log = Debounced::default();
        let mut logged = |text: &str, ms| {
            let text = (!text.is_empty()).then(|| text.to_owned());
            log.update(text, Duration::from_millis(ms)).map(str::to_owned)
        };
        assert_eq!(logged("1 of 3", 0), None);
        assert_eq!(logged("2 of 3", 900), None);
        assert_eq!(logged("2 of 3", 1_899), None, "it has changed since the start");
        assert_eq!(logged("2 of 3", 1_900).as_deref(), Some("2 of 3"));
        assert_eq!(logged("2 of 3", 60_000), None, "it was logged");
        assert_eq!(logged("1 of 3", 60_000), None);
        assert_eq!(logged("1 of 3", 61_000).as_deref(), Some("1 of 3"));
        assert_eq!(logged("", 61_000), None);
        assert_eq!(logged("", 70_000), None);
    }
}
