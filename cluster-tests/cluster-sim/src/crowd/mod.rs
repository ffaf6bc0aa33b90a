//! Browsers behind a load balancer that reaches all nodes, also while they are cut apart.

mod audit;
mod balancer;
mod browser;

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::{scope, sleep};
use std::time::Duration;

use anyhow::Result;
use fastrand::Rng;
use parking_lot::Mutex;

pub(crate) use self::audit::{Report, Visits};
pub(crate) use self::balancer::{Balancer, Routing};
use self::browser::Browser;
use crate::choices::SECOND;
use crate::cluster::Cluster;

const CLICK_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Traffic {
    /// The users who sign in at the beginning.
    pub(crate) users: usize,
    /// One more user signs in after each such time.
    pub(crate) login_interval: Duration,
    pub(crate) write_percent: u8,
    pub(crate) routing: Routing,
}

impl Traffic {
    /// The chance that a click is a logout. At the beginning, there is one for every two logins.
    fn logout_chance(&self) -> f64 {
        CLICK_INTERVAL.div_duration_f64(self.login_interval) / (2 * self.users) as f64
    }
}

/// The first users sign in. Then all click while `act` runs.
pub(crate) fn visit_during(
    cluster: &Cluster,
    traffic: Traffic,
    act: impl FnOnce(&Balancer<'_>) -> Result<()>,
) -> Result<Visits> {
    let balancer = Balancer::new(cluster, traffic.routing);
    let browsers = Mutex::new(Vec::new());
    let is_over = AtomicBool::new(false);
    let seed = fastrand::u64(..);
    scope(|scope| {
        let (balancer, browsers, is_over) = (&balancer, &browsers, &is_over);
        scope.spawn(move || balancer.check_health((seed % 1_000) as usize, is_over));
        scope.spawn(move || {
            let mut random = Rng::with_seed(seed);
            for user in (0..).take_while(|_| !is_over.load(Relaxed)) {
                let mut browser = Browser::new(user, traffic, random.fork());
                scope.spawn(move || {
                    while !is_over.load(Relaxed) && !browser.has_left() {
                        browser.click(balancer);
                        sleep(CLICK_INTERVAL);
                    }
                    browsers.lock().push(browser);
                });
                let is_first = user < traffic.users;
                let first_interval = CLICK_INTERVAL / traffic.users as u32;
                sleep(if is_first { first_interval } else { traffic.login_interval });
            }
        });
        sleep(2 * CLICK_INTERVAL + SECOND.mul_f64(fastrand::f64()));
        let result = act(balancer);
        is_over.store(true, Relaxed);
        result
    })?;
    Ok(Visits { browsers: browsers.into_inner(), readiness: balancer.into_readiness() })
}
