//! Retry budget: retries are a limited share of the requests, so that they do not amplify an
//! overload.

use session::Time;

use crate::limits::{REQUESTS_PER_RETRY, RETRIES_PER_SECOND, RETRIES_SAVED_MAX, RETRY_MS_MAX};

/// One retry, in thousandths.
const RETRY_COST: u64 = 1_000;

/// The retries that may be sent now (rule B6).
#[derive(Clone, Copy, Debug, Hash)]
pub(crate) struct RetryBudget {
    saved: u64,
    earned: Time,
}

impl RetryBudget {
    /// A full budget.
    pub(crate) const fn new(now: Time) -> Self {
        Self { saved: RETRIES_SAVED_MAX * RETRY_COST, earned: now }
    }

    /// Adds the share that a new request earns.
    pub(crate) fn earn(&mut self) {
        self.save(RETRY_COST / REQUESTS_PER_RETRY);
    }

    /// Takes one retry out of the budget. False if it is empty.
    pub(crate) fn spend(&mut self, now: Time) -> bool {
        let ms = now.since(self.earned);
        self.earned = self.earned.max(now);
        self.save(ms.saturating_mul(RETRIES_PER_SECOND));
        let allowed = self.saved >= RETRY_COST;
        if allowed {
            self.saved -= RETRY_COST;
        }
        allowed
    }

    fn save(&mut self, amount: u64) {
        self.saved = self.saved.saturating_add(amount).min(RETRIES_SAVED_MAX * RETRY_COST);
    }
}

/// How long to wait for an answer after `tries` attempts, in milliseconds.
pub(crate) fn backoff_ms(first_ms: u64, tries: u32) -> u64 {
    first_ms.saturating_mul(1 << tries.saturating_sub(1).min(10)).min(RETRY_MS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tests rule retry-budget (B6).
    #[test]
    fn bound_retries_saved_max() {
        let mut retry_budget = RetryBudget::new(Time(0));
        let spend = |retry_budget: &mut RetryBudget, at| {
            (0..).take_while(|_| retry_budget.spend(Time(at))).count()
        };
        assert_eq!(spend(&mut retry_budget, 0), 100);
        assert_eq!(spend(&mut retry_budget, 3_600_000), 100, "an idle hour saves no more");
    }

    /// Tests rule retry-budget (B6).
    #[test]
    fn bound_requests_per_retry_and_retries_per_second() {
        let mut retry_budget = RetryBudget::new(Time(0));
        while retry_budget.spend(Time(0)) {}
        let mut spent = 0;
        for _ in 0..1_000 {
            retry_budget.earn();
            spent += u64::from(retry_budget.spend(Time(0)));
        }
        assert_eq!(spent, 1_000 / REQUESTS_PER_RETRY);
        let spend = |ms| u64::from(retry_budget.spend(Time(ms)));
        assert_eq!((1..=2_000).map(spend).sum::<u64>(), 2 * RETRIES_PER_SECOND);
    }

    /// Tests rule retry-budget (B6).
    #[test]
    fn bound_retry_ms_max() {
        let waits: Vec<u64> = (0..8).map(|tries| backoff_ms(300, tries)).collect();
        assert_eq!(waits, [300, 300, 600, 1_200, 2_400, 4_800, RETRY_MS_MAX, RETRY_MS_MAX]);
        assert_eq!(backoff_ms(300, u32::MAX), RETRY_MS_MAX);
    }
}
