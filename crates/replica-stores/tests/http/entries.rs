//! The entries that an application can store in a session.

use crate::scripted::Jar;
use crate::sites::{LOGIN, layered_sites};

#[tokio::test]
async fn one_entry_for_each_oauth_state_never_fills_a_session() {
    for site in layered_sites().await {
        let mut jar = Jar::after(&site, "/set:state-0=verifier").await;
        for round in 0..1_000 {
            let path = format!("/set:state-{}=verifier/remove:state-{round}", round + 1);
            assert_eq!(jar.ok(&site, &path).await, "verifier");
        }
    }
}

#[tokio::test]
async fn an_entry_cannot_replace_what_the_store_and_the_nodes_interpret() {
    for site in layered_sites().await {
        let mut jar = Jar::after(&site, LOGIN).await;
        for name in ["replica.expiry", "replica.refresh-token"] {
            assert_eq!(jar.get(&site, &format!("/set:{name}=x")).await.0, 500);
            assert_eq!(jar.ok(&site, "/get:user").await, "ada");
        }
    }
}
