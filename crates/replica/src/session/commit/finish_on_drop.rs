//! A future that completes even if its caller is cancelled.

use std::pin::Pin;
use std::task::{Context, Poll};

use crate::runtime::Spawner;

/// Runs a future in the task of its caller. If the caller drops it too early, a task of the node
/// finishes it. Always spawning a task would cost each caller two wake-ups.
pub(crate) struct FinishOnDrop<T: Send + 'static> {
    future: Option<Pin<Box<dyn Future<Output = T> + Send>>>,
    spawner: Spawner,
}

impl<T: Send + 'static> FinishOnDrop<T> {
    pub(crate) fn new(spawner: &Spawner, future: impl Future<Output = T> + Send + 'static) -> Self {
        Self { future: Some(Box::pin(future)), spawner: spawner.clone() }
    }
}

impl<T: Send + 'static> Future for FinishOnDrop<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        // Taken out, so that `drop` does not resume a future that has panicked.
        let mut future = self.future.take().expect("polled after completion");
        let polled = future.as_mut().poll(context);
        if polled.is_pending() {
            self.future = Some(future);
        }
        polled
    }
}

impl<T: Send + 'static> Drop for FinishOnDrop<T> {
    fn drop(&mut self) {
        if let Some(future) = self.future.take() {
            self.spawner.spawn(future);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn a_dropped_future_completes() {
        let ((resume, resumed), (finish, finished)) = (oneshot::channel(), oneshot::channel());
        let future =
            FinishOnDrop::new(&Spawner::default(), async { finish.send(resumed.await.unwrap()) });
        assert_eq!(future.now_or_never(), None);
        resume.send(7).unwrap();
        assert_eq!(finished.await, Ok(7));
    }
}
