//! Keeps an error from inviting a repeat that could apply a command twice.
//!
//! After `LOADING` or `TRYAGAIN`, clients send a whole pipeline or transaction again: redis-py after
//! a `LOADING` in any position, go-redis after either error of the first command. No client repeats
//! anything after `ERR`. The protocol does not mark the end of a pipeline, so a *batch* stands for
//! it: the commands that arrive until the client has had all its replies.

use resp::Reply;

/// What the present batch of a connection may have done.
#[derive(Default)]
pub(crate) struct Batch {
    /// Its commands that must not run twice, except those that certainly have not run.
    unrepeatable: usize,
    /// True if the client has probably sent more than the port has parsed.
    has_unread_input: bool,
}

impl Batch {
    /// Call it for each piece of input, before its request begins. `is_answered` says that all
    /// earlier requests have their replies, and `has_more` that further input follows.
    pub(crate) fn handle_input(&mut self, is_answered: bool, has_more: bool) {
        if is_answered && !self.has_unread_input {
            self.unrepeatable = 0;
        }
        self.has_unread_input = has_more;
    }

    /// A command that must not run twice has arrived.
    pub(crate) fn handle_unrepeatable(&mut self) {
        self.unrepeatable += 1;
    }

    /// Returns what the client gets for the reply of one of its commands.
    pub(crate) fn handle_reply(&mut self, reply: Reply, is_unrepeatable: bool) -> Reply {
        let Reply::Error(text) = &reply else { return reply };
        let (effect, cause) = match text.split_once(' ') {
            Some(("LOADING", cause)) => {
                self.unrepeatable -= usize::from(is_unrepeatable);
                ("has not run", cause)
            }
            Some(("TRYAGAIN", cause)) => ("may have run", cause),
            Some(_) | None => return reply,
        };
        if self.unrepeatable == 0 && !self.has_unread_input {
            return reply;
        }
        let cause = cause.trim_end_matches("; try again");
        Reply::error(&format!(
            "ERR the command {effect}: {cause}. Read the keys before you repeat the commands that \
             were sent together, because one of them could count twice"
        ))
    }
}

/// True for the error of a command that has taken no effect.
pub(crate) fn has_not_run(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if text.starts_with("LOADING "))
}
