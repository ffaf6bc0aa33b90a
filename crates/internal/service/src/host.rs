//! Accepts only requests that are addressed to a loopback address.
//!
//! Protection against DNS rebinding: any website can let its own name resolve to 127.0.0.1, and
//! browsers then send its requests to this node. Such a request has the name of the website in
//! `Host`.

use std::future::{Ready, ready};
use std::task::{Context, Poll};

use axum::extract::Request;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use futures_util::future::Either;
use tower::Service;

/// Answers 421 unless `Host` is `localhost` or a loopback address.
///
/// `axum::middleware::from_fn` would be shorter, but it clones the inner service for each request.
#[derive(Clone)]
pub(crate) struct OnlyLoopback<S>(pub(crate) S);

impl<S: Service<Request, Response = Response>> Service<Request> for OnlyLoopback<S> {
    type Response = Response;
    type Error = S::Error;
    type Future = Either<S::Future, Ready<Result<Response, S::Error>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: Request) -> Self::Future {
        if names_loopback(request.headers()) {
            return Either::Left(self.0.call(request));
        }
        let refusal = "the Host header must be localhost, 127.0.0.1 or [::1]\n";
        Either::Right(ready(Ok((StatusCode::MISDIRECTED_REQUEST, refusal).into_response())))
    }
}

fn names_loopback(headers: &HeaderMap) -> bool {
    let mut hosts = headers.get_all(header::HOST).iter();
    // HTTP/1.0 requests may omit it; browsers do not send such requests.
    let Some(host) = hosts.next() else { return true };
    if hosts.next().is_some() {
        return false;
    }
    let Ok(host) = host.to_str() else { return false };
    // The usual form, without an allocation.
    if let Ok(address) = host.parse::<std::net::SocketAddr>() {
        return address.ip().is_loopback();
    }
    host.parse::<Authority>().is_ok_and(|authority| is_loopback(authority.host()))
}

fn is_loopback(host: &str) -> bool {
    let address = host.trim_start_matches('[').trim_end_matches(']');
    host.eq_ignore_ascii_case("localhost")
        || address.parse::<std::net::IpAddr>().is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_accepted(hosts: &[&'static str]) -> bool {
        let mut headers = HeaderMap::new();
        for host in hosts {
            headers.append(header::HOST, axum::http::HeaderValue::from_static(host));
        }
        names_loopback(&headers)
    }

    #[test]
    fn only_loopback_hosts_are_accepted() {
        for host in ["localhost", "LOCALHOST:80", "127.0.0.1:8080", "127.1.2.3", "[::1]:8080"] {
            assert!(is_accepted(&[host]), "{host}");
        }
        for host in [
            "evil.example:8080",
            "127.0.0.1.evil.example",
            "localhost.evil.example",
            "10.0.0.1",
            "",
            "a b",
        ] {
            assert!(!is_accepted(&[host]), "{host}");
        }
        assert!(is_accepted(&[]));
        assert!(!is_accepted(&["localhost", "evil.example"]));
    }
}
