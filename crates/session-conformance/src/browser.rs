//! A browser that keeps the cookies of an application.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::pin::pin;
use std::rc::Rc;

use cookie::Cookie;
use cookie::time::OffsetDateTime;

use crate::{App, Response, SLOW};

/// Clones are tabs of the same browser: they share its cookies.
#[derive(Clone, Debug, Default)]
pub(crate) struct Browser {
    cookies: Rc<RefCell<BTreeMap<String, String>>>,
}

impl Browser {
    /// A separate browser with a copy of the current cookies.
    pub(crate) fn copy_cookies(&self) -> Self {
        Self { cookies: Rc::new(RefCell::new(self.cookies.borrow().clone())) }
    }

    /// Sends a request that must succeed, and returns the body.
    pub(crate) async fn get(&self, app: &impl App, path: &str) -> Result<String, String> {
        let response = self.send(app, path).await;
        if response.status == 200 {
            return Ok(response.body);
        }
        Err(format!("{path} answered {}", response.status))
    }

    /// Sends a slow request, and does `meanwhile` after it has loaded the session. The response may
    /// be an error; the browser stores its cookies.
    pub(crate) async fn get_slowly(
        &self,
        app: &impl App,
        path: &str,
        meanwhile: impl Future<Output = Result<String, String>>,
    ) -> Result<(), String> {
        let path = format!("{path}{SLOW}");
        let mut request = pin!(self.send(app, &path));
        let gate = &app.gate().0;
        tokio::select! {
            response = &mut request => return Err(format!("{path} answered {}", response.status)),
            () = gate.has_arrived.notified() => {}
        }
        meanwhile.await?;
        gate.is_open.notify_one();
        request.await;
        Ok(())
    }

    async fn send(&self, app: &impl App, path: &str) -> Response {
        let pairs: Vec<_> =
            self.cookies.borrow().iter().map(|(name, value)| format!("{name}={value}")).collect();
        let response = app.get(path, &pairs.join("; ")).await;
        let mut cookies = self.cookies.borrow_mut();
        for cookie in response.set_cookies.iter().filter_map(|text| Cookie::parse(text).ok()) {
            let is_expired = match cookie.max_age() {
                Some(age) => !age.is_positive(),
                None => {
                    cookie.expires_datetime().is_some_and(|end| end <= OffsetDateTime::now_utc())
                }
            };
            if is_expired {
                cookies.remove(cookie.name());
            } else {
                cookies.insert(cookie.name().to_owned(), cookie.value().to_owned());
            }
        }
        drop(cookies);
        response
    }
}
