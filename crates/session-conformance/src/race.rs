//! The races. A slow request has always loaded its session before the other one begins.

use crate::browser::Browser;
use crate::{App, USER};

/// A race between requests of one browser.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Race {
    /// Two requests write different entries. Both writes are kept.
    ParallelWrites,
    /// A request writes while a slow one reads. The write is kept.
    WriteDuringSlowRead,
    /// The user signs out while a slow request writes, and stays signed out.
    SignOutDuringSlowWrite,
    /// The user signs out while a slow request reads, and stays signed out.
    SignOutDuringSlowRead,
    /// After a login, the id from before it is not valid (session fixation).
    OldIdAfterSignIn,
    /// The same, while a slow request with the old id writes. Its response does not sign the user
    /// out.
    SignInDuringSlowWrite,
    /// The session expires while a slow request writes, and stays expired.
    ExpiryDuringSlowWrite,
}

impl Race {
    /// All races, in the order of their tests.
    pub const ALL: [Self; 7] = [
        Self::ParallelWrites,
        Self::WriteDuringSlowRead,
        Self::SignOutDuringSlowWrite,
        Self::SignOutDuringSlowRead,
        Self::OldIdAfterSignIn,
        Self::SignInDuringSlowWrite,
        Self::ExpiryDuringSlowWrite,
    ];

    /// What must hold.
    #[must_use]
    pub const fn requirement(self) -> &'static str {
        match self {
            Self::ParallelWrites => "two requests write different entries: both writes are kept",
            Self::WriteDuringSlowRead => "a slow request only reads: it overwrites nothing",
            Self::SignOutDuringSlowWrite => {
                "logout while a slow request writes: the user stays signed out"
            }
            Self::SignOutDuringSlowRead => {
                "logout while a slow request reads: the user stays signed out"
            }
            Self::OldIdAfterSignIn => "after a login, the old session id is refused",
            Self::SignInDuringSlowWrite => {
                "the same, while a slow request writes; and the user stays signed in"
            }
            Self::ExpiryDuringSlowWrite => {
                "the session expires during a slow write: it stays expired"
            }
        }
    }

    /// Runs the race in a new session.
    ///
    /// # Errors
    /// Describes the failure as a user would see it.
    pub async fn run(self, app: &impl App) -> Result<(), String> {
        match self {
            Self::ParallelWrites => write_during(app, "/write/theme/dark", "dark").await,
            Self::WriteDuringSlowRead => write_during(app, "/read/theme", "").await,
            Self::SignOutDuringSlowWrite => sign_out_during(app, "/write/theme/dark").await,
            Self::SignOutDuringSlowRead => sign_out_during(app, "/read/theme").await,
            Self::OldIdAfterSignIn => old_id_after_sign_in(app).await,
            Self::SignInDuringSlowWrite => sign_in_during_slow_write(app).await,
            Self::ExpiryDuringSlowWrite => expiry_during_slow_write(app).await,
        }
    }
}

async fn write_during(app: &impl App, slow_path: &str, theme: &str) -> Result<(), String> {
    let browser = signed_in(app).await?;
    browser.get_slowly(app, slow_path, browser.get(app, "/write/page/2")).await?;
    expect(app, &browser, "page", "2").await?;
    expect(app, &browser, "theme", theme).await
}

async fn sign_out_during(app: &impl App, slow_path: &str) -> Result<(), String> {
    let browser = signed_in(app).await?;
    let old = browser.copy_cookies();
    browser.get_slowly(app, slow_path, browser.get(app, "/sign-out")).await?;
    for browser in [&browser, &old] {
        expect(app, browser, USER, "").await?;
        expect(app, browser, "cart", "").await?;
    }
    Ok(())
}

async fn old_id_after_sign_in(app: &impl App) -> Result<(), String> {
    let browser = visitor(app).await?;
    let old = browser.copy_cookies();
    browser.get(app, "/sign-in/ada").await?;
    expect(app, &browser, USER, "ada").await?;
    expect(app, &old, USER, "").await?;
    expect(app, &old, "cart", "").await
}

async fn sign_in_during_slow_write(app: &impl App) -> Result<(), String> {
    let browser = visitor(app).await?;
    let old = browser.copy_cookies();
    browser.get_slowly(app, "/write/theme/dark", browser.get(app, "/sign-in/ada")).await?;
    expect(app, &browser, USER, "ada").await?;
    expect(app, &old, USER, "").await?;
    expect(app, &old, "cart", "").await
}

async fn expiry_during_slow_write(app: &impl App) -> Result<(), String> {
    let browser = signed_in(app).await?;
    let old = browser.copy_cookies();
    let expiry = async {
        app.expire_sessions().await;
        Ok(String::new())
    };
    browser.get_slowly(app, "/write/theme/dark", expiry).await?;
    expect(app, &browser, USER, "").await?;
    expect(app, &old, USER, "").await
}

/// A visitor with something in the cart.
async fn visitor(app: &impl App) -> Result<Browser, String> {
    let browser = Browser::default();
    browser.get(app, "/write/cart/book").await?;
    expect(app, &browser, "cart", "book").await?;
    Ok(browser)
}

async fn signed_in(app: &impl App) -> Result<Browser, String> {
    let browser = visitor(app).await?;
    browser.get(app, "/sign-in/ada").await?;
    expect(app, &browser, USER, "ada").await?;
    Ok(browser)
}

async fn expect(app: &impl App, browser: &Browser, name: &str, wanted: &str) -> Result<(), String> {
    let found = browser.get(app, &format!("/read/{name}")).await?;
    if found == wanted {
        return Ok(());
    }
    Err(format!("{name} is \"{found}\" instead of \"{wanted}\""))
}
