//! The channels and patterns of one connection, and their count over all connections.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use keyspace::Message;
use parking_lot::Mutex;
use resp::{Pattern, Reply, Topic};
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::{RecvError, TryRecvError};

use crate::limits::{MESSAGES_AT_ONCE_BYTES, SUBSCRIPTIONS_MAX};
use crate::refusals::Refusal;
use crate::server::Shared;

/// What a subscription takes in memory besides its name: an entry in two trees, and a pattern.
const SUBSCRIPTION_BYTES: usize = 256;

/// How many connections of this node have each subscription, and the pattern that they share.
#[derive(Default)]
pub(crate) struct Subscribers(Mutex<BTreeMap<Subscription, (Arc<Pattern>, usize)>>);

/// Only that of [`Topic::Pattern`] ever uses its name as a pattern.
type Subscription = (Topic, Bytes);

impl Subscribers {
    /// The number of subscriptions that a message on `channel` reaches.
    pub(crate) fn count(&self, channel: &Bytes) -> usize {
        let counts = self.0.lock();
        let patterns = counts.range((Topic::Pattern, Bytes::new())..).map(|(_, entry)| entry);
        let matching = patterns.filter(|(pattern, _)| pattern.matches(channel));
        let exact = counts.get(&(Topic::Channel, channel.clone()));
        matching.chain(exact).map(|(_, count)| count).sum()
    }

    fn add(&self, (topic, name): Subscription) -> Arc<Pattern> {
        let mut counts = self.0.lock();
        let first = || (Arc::new(Pattern::new(name.clone())), 0);
        let (pattern, count) = counts.entry((topic, name.clone())).or_insert_with(first);
        *count += 1;
        pattern.clone()
    }

    fn remove(&self, subscription: &Subscription) {
        let mut counts = self.0.lock();
        match counts.get_mut(subscription) {
            Some((_, count @ 2..)) => *count -= 1,
            Some(_) | None => drop(counts.remove(subscription)),
        }
    }
}

/// The subscriptions of one connection.
pub(crate) struct Subscriptions {
    shared: Arc<Shared>,
    all: BTreeMap<Subscription, Arc<Pattern>>,
    size: usize,
    /// All messages of the cluster; `None` while there is no subscription.
    messages: Option<Receiver<Message>>,
}

impl Subscriptions {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        Self { shared, all: BTreeMap::new(), size: 0, messages: None }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// The memory that they take, in bytes.
    pub(crate) fn size(&self) -> usize {
        self.size
    }

    /// Returns one reply for each name, or one error.
    pub(crate) fn subscribe(&mut self, topic: Topic, names: Vec<Bytes>) -> Vec<Reply> {
        let new = names.iter().filter(|name| !self.all.contains_key(&(topic, (*name).clone())));
        if self.all.len() + new.count() > SUBSCRIPTIONS_MAX {
            return vec![self.shared.metrics.refuse(&Refusal::TooManySubscriptions)];
        }
        self.messages.get_or_insert_with(|| self.shared.messages());
        let kind = if topic == Topic::Channel { "subscribe" } else { "psubscribe" };
        let mut replies = Vec::new();
        for name in names {
            if let Entry::Vacant(new) = self.all.entry((topic, name.clone())) {
                let pattern = new.insert(self.shared.subscribers.add((topic, name.clone())));
                self.size += size_of_subscription(topic, pattern);
            }
            replies.push(self.confirmation(kind, Some(name)));
        }
        replies
    }

    /// Without names, it ends all subscriptions of this kind. Returns at least one reply.
    pub(crate) fn unsubscribe(&mut self, topic: Topic, mut names: Vec<Bytes>) -> Vec<Reply> {
        if names.is_empty() {
            let own = self.all.keys().filter(|(of, _)| *of == topic);
            names.extend(own.map(|(_, name)| name.clone()));
        }
        let kind = if topic == Topic::Channel { "unsubscribe" } else { "punsubscribe" };
        let mut replies = Vec::new();
        for name in names {
            if let Some((subscription, pattern)) = self.all.remove_entry(&(topic, name.clone())) {
                self.size -= size_of_subscription(topic, &pattern);
                self.shared.subscribers.remove(&subscription);
            }
            replies.push(self.confirmation(kind, Some(name)));
        }
        if replies.is_empty() {
            replies.push(self.confirmation(kind, None));
        }
        if self.all.is_empty() {
            self.messages = None;
        }
        replies
    }

    /// Waits for a message that is subscribed, and returns it once for each subscription. Further
    /// messages that have arrived come with it: one write for each would fall behind a publisher.
    pub(crate) async fn next(&mut self) -> Vec<Reply> {
        let mut pushes = Vec::new();
        let mut bytes = 0;
        while bytes < MESSAGES_AT_ONCE_BYTES {
            let Some(messages) = &mut self.messages else { return pending().await };
            // The caller may cancel this future, so it must not wait while it holds messages.
            let received = match pushes.is_empty() {
                true => messages.recv().await,
                false => match messages.try_recv() {
                    Ok(message) => Ok(message),
                    Err(TryRecvError::Lagged(missed)) => Err(RecvError::Lagged(missed)),
                    Err(TryRecvError::Empty | TryRecvError::Closed) => break,
                },
            };
            match received {
                Ok(message) => {
                    let more = self.pushes(&message);
                    bytes += more.len()
                        * (size_of::<Reply>() + message.channel.len() + message.payload.len());
                    pushes.extend(more);
                }
                Err(RecvError::Lagged(missed)) => {
                    self.shared.metrics.messages_missed.fetch_add(missed, Ordering::Relaxed);
                }
                Err(RecvError::Closed) => self.messages = None,
            }
        }
        pushes
    }

    fn pushes(&self, Message { channel, payload, .. }: &Message) -> Vec<Reply> {
        let push = |head: &[Reply]| {
            let tail = [Reply::Bulk(channel.clone()), Reply::Bulk(payload.clone())];
            Reply::Push([head, &tail].concat())
        };
        let mut pushes = Vec::new();
        if self.all.contains_key(&(Topic::Channel, channel.clone())) {
            pushes.push(push(&[Reply::word("message")]));
        }
        for ((_, text), pattern) in self.all.range((Topic::Pattern, Bytes::new())..) {
            if pattern.matches(channel) {
                pushes.push(push(&[Reply::word("pmessage"), Reply::Bulk(text.clone())]));
            }
        }
        pushes
    }

    fn confirmation(&self, kind: &'static str, name: Option<Bytes>) -> Reply {
        Reply::Push(vec![Reply::word(kind), name.into(), Reply::count(self.all.len())])
    }
}

impl Drop for Subscriptions {
    fn drop(&mut self) {
        for subscription in self.all.keys() {
            self.shared.subscribers.remove(subscription);
        }
    }
}

fn size_of_subscription(topic: Topic, name: &Pattern) -> usize {
    let automaton = if topic == Topic::Pattern { name.automaton_bytes_max() } else { 0 };
    SUBSCRIPTION_BYTES + name.text().len() + automaton
}

#[cfg(test)]
mod tests {
    use replica::Replica;

    use super::*;
    use crate::Server;

    #[tokio::test]
    async fn bound_messages_at_once_bytes() {
        const AT_ONCE: usize = 4;
        let replica = Replica::local().await.unwrap();
        let Server(shared) = Server::start(&replica, None).unwrap();
        let mut subscriptions = Subscriptions::new(shared.clone());
        subscriptions.subscribe(Topic::Channel, vec!["c".into()]);
        for _ in 0..2 * AT_ONCE + 1 {
            shared.keyspace.publish(b"c", &[0; MESSAGES_AT_ONCE_BYTES / AT_ONCE]).await.unwrap();
        }
        for expected in [AT_ONCE, AT_ONCE, 1] {
            assert_eq!(subscriptions.next().await.len(), expected);
        }
    }
}
