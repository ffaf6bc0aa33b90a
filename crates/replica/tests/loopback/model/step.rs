//! The steps of a browser or a phone, and how often each is drawn.

use proptest::prelude::*;
use proptest::sample::select;

pub(super) const TABS: usize = 2;

pub(super) const MINUTE: u64 = 60;
pub(super) const HOUR: u64 = 60 * MINUTE;
pub(super) const DAY: u64 = 24 * HOUR;

/// Seconds: past the grace of a refresh token, past that of a replaced id, within and past the idle
/// timeout, past the absolute timeout, and past the end of a refresh token.
const WAITS: [u64; 7] = [31, 61, 20 * MINUTE, HOUR, HOUR, 25 * HOUR, 31 * DAY];

const FAILURES: [u16; 5] = [401, 408, 422, 500, 503];

/// What becomes of a response.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Delivery {
    AtOnce,
    Late,
    Never,
}

#[derive(Clone, Debug)]
pub(super) enum Step {
    OpenForm {
        tab: usize,
    },
    SendForm {
        tab: usize,
    },
    SendForgedLogout,
    /// Loads a page that shows the user.
    Look(Delivery),
    SignIn {
        tab: usize,
        remember: bool,
        clicks: usize,
        delivery: Delivery,
    },
    /// Two tabs sign in at once, on different nodes. The responses arrive in either order.
    SignInTwice {
        remember: bool,
        is_reversed: bool,
    },
    /// An identity provider posts to a handler that signs in, or that stores its result and renews.
    Callback {
        signs_in: bool,
    },
    /// Another tab renews the session while a logout is on its way. The logout's response is lost.
    SlowLogout {
        renewals: usize,
    },
    Phone(PhoneStep),
    FailToSignIn {
        status: u16,
    },
    Renew(Delivery),
    /// Two tabs renew at once, on different nodes. The responses arrive in either order.
    RenewTwice {
        is_reversed: bool,
    },
    /// One tab signs in again while another renews. The responses arrive in either order.
    SignInBesideRenewal {
        is_reversed: bool,
    },
    /// A request for a user's page leaves the browser just before a renewal.
    LookDuringRenewal,
    /// Another site posts a login to a route without a `SameOriginLayer`.
    ForgedLogin,
    SignOut {
        tab: usize,
        flash: bool,
        status: u16,
        delivery: Delivery,
    },
    /// Loads a page whose body is the first to ask for the user.
    LookAtStream,
    /// Shows the last page of the user again, from the browser's cache if that has it.
    Back,
    /// A payment page posts back to a page with a form, which the user then sends.
    CrossSitePost,
    CrossSiteLogout,
    /// The same on a node of the last release.
    OldNodeLogout {
        flash: bool,
    },
    /// A link in a mail leads to a page that stores a code, which the next page needs.
    MailLink,
    /// A new browser opens the login page in all tabs at once, and signs in beside writing fetches.
    FirstVisit {
        tab: usize,
        fetches: usize,
    },
    /// A request for a form, which left the browser before its last sign-in.
    SlowRequest,
    /// The late responses arrive, the last one first.
    Deliver,
    CloseBrowser,
    /// For all browsers.
    Wait {
        seconds: u64,
    },
}

#[derive(Clone, Copy, Debug)]
pub(super) enum PhoneStep {
    SignIn { remember: bool },
    Look,
    Renew,
    SignOut,
}

const PHONE_STEPS: [PhoneStep; 6] = [
    PhoneStep::SignIn { remember: false },
    PhoneStep::SignIn { remember: true },
    PhoneStep::Look,
    PhoneStep::Look,
    PhoneStep::Renew,
    PhoneStep::SignOut,
];

pub(super) fn step() -> impl Strategy<Value = Step> {
    use Delivery::{AtOnce, Late, Never};
    let delivery = || select(&[AtOnce, AtOnce, AtOnce, Late, Never][..]);
    let status = prop_oneof![Just(200), select(&FAILURES[..])];
    prop_oneof![
        6 => (0..TABS).prop_map(|tab| Step::OpenForm { tab }),
        4 => (0..TABS).prop_map(|tab| Step::SendForm { tab }),
        2 => Just(Step::SendForgedLogout),
        4 => delivery().prop_map(Step::Look),
        5 => (0..TABS, any::<bool>(), 1..3usize, delivery()).prop_map(
            |(tab, remember, clicks, delivery)| Step::SignIn { tab, remember, clicks, delivery }
        ),
        2 => any::<(bool, bool)>()
            .prop_map(|(remember, is_reversed)| Step::SignInTwice { remember, is_reversed }),
        2 => any::<bool>().prop_map(|signs_in| Step::Callback { signs_in }),
        2 => (1..4usize).prop_map(|renewals| Step::SlowLogout { renewals }),
        4 => select(&PHONE_STEPS[..]).prop_map(Step::Phone),
        1 => select(&FAILURES[..]).prop_map(|status| Step::FailToSignIn { status }),
        4 => delivery().prop_map(Step::Renew),
        2 => any::<bool>().prop_map(|is_reversed| Step::RenewTwice { is_reversed }),
        2 => any::<bool>().prop_map(|is_reversed| Step::SignInBesideRenewal { is_reversed }),
        // It takes a second.
        1 => select(&[true, false, false, false][..]).prop_map(|looks| match looks {
            true => Step::LookDuringRenewal,
            false => Step::ForgedLogin,
        }),
        3 => (0..TABS, any::<bool>(), status, delivery()).prop_map(
            |(tab, flash, status, delivery)| Step::SignOut { tab, flash, status, delivery }
        ),
        2 => Just(Step::LookAtStream),
        2 => Just(Step::Back),
        2 => Just(Step::CrossSitePost),
        1 => Just(Step::CrossSiteLogout),
        1 => any::<bool>().prop_map(|flash| Step::OldNodeLogout { flash }),
        2 => Just(Step::MailLink),
        1 => (0..TABS, 0..3usize).prop_map(|(tab, fetches)| Step::FirstVisit { tab, fetches }),
        2 => Just(Step::SlowRequest),
        3 => Just(Step::Deliver),
        1 => Just(Step::CloseBrowser),
        // Sessions get old without expiring.
        1 => Just(Step::Wait { seconds: 61 }),
        1 => select(&WAITS[..]).prop_map(|seconds| Step::Wait { seconds }),
    ]
}
