//! In both libraries: first visits, requests of other sites, and caches.

use crate::logins::{LOGIN, layered_sites};
use crate::scripted::{Answer, Jar, Site};

async fn post(jar: &mut Jar, site: &Site, path: &str) -> String {
    let answer = jar.request_from("same-origin", site, "POST", path).await;
    jar.receive(answer).1
}

async fn post_from_another_site(site: &Site, path: &str) -> Answer {
    Jar::default().request_from("cross-site", site, "POST", path).await
}

#[tokio::test]
async fn writes_beside_the_login_of_a_first_visit_leave_the_user_signed_in() {
    for site in layered_sites().await {
        let mut jar = Jar::default();
        let late = jar.request_from("same-origin", &site, "POST", "/set:seen=1").await;
        post(&mut jar, &site, "/set:cart=book").await;
        post(&mut jar, &site, LOGIN).await;
        jar.receive(late);
        assert_eq!(post(&mut jar, &site, "/get:user/get:cart").await, "adabook");
        post(&mut jar, &site, "/end").await;
        assert_eq!(jar, Jar::default());
    }
}

#[tokio::test]
async fn a_form_of_another_site_displaces_no_session() {
    for site in layered_sites().await {
        for (before, expected) in [(LOGIN, "ada--"), ("/set:cart=book", "-book-"), ("/", "--1")] {
            let mut jar = Jar::default();
            post(&mut jar, &site, before).await;
            for path in ["/set:paid=1", "/remove:flash", "/"] {
                jar.receive(post_from_another_site(&site, path).await);
            }
            for _ in 0..2 {
                let path = "/get:user/get:cart/get:paid/set:seen=1";
                assert_eq!(post(&mut jar, &site, path).await, expected);
            }
        }
    }
}

/// The cookie of tower-sessions is `SameSite=Strict` by default.
#[tokio::test]
async fn a_link_on_another_site_starts_a_session_unless_a_user_is_signed_in() {
    let [tower, _] = layered_sites().await;
    for (before, expected) in [(LOGIN, "ada-"), ("/set:cart=book", "-1")] {
        let mut jar = Jar::default();
        post(&mut jar, &tower, before).await;
        jar.receive(Jar::default().request_from("cross-site", &tower, "GET", "/set:reset=1").await);
        assert_eq!(post(&mut jar, &tower, "/get:user/get:reset").await, expected);
    }
}

#[tokio::test]
async fn a_form_of_another_site_signs_in_and_out() {
    for site in layered_sites().await {
        let mut jar = Jar::default();
        post(&mut jar, &site, "/set:cart=book").await;
        jar.receive(post_from_another_site(&site, LOGIN).await);
        assert_eq!(post(&mut jar, &site, "/get:user").await, "ada");
        jar.receive(post_from_another_site(&site, "/end").await);
        assert_eq!(jar, Jar::default());
    }
}

#[tokio::test]
async fn no_cache_keeps_a_page_of_a_user() {
    for site in layered_sites().await {
        for logout in ["/end", "/clear", "/remove:user"] {
            let mut jar = Jar::default();
            for (path, expected) in [
                ("/", ["", "", ""]),
                ("/set:cart=book", ["private", "Cookie", ""]),
                (LOGIN, ["no-store", "Cookie", ""]),
                ("/renew", ["no-store", "Cookie", ""]),
                ("/get:user", ["no-store", "Cookie", ""]),
                (logout, ["private", "Cookie", "\"cache\""]),
            ] {
                let answer = jar.request(&site, "GET", path).await;
                assert_eq!(answer.caching, expected, "{path}");
                jar.receive(answer);
            }
        }
    }
}
