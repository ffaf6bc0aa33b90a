//! What was stored is what is read, and names that come and go do not fill a session.

use std::collections::HashMap;

use replica::testing::cluster;
use replica::{
    CommitError, Counter, EditError, Error, Raw, Register, Replica, Session, Set, WriteError,
};
use serde::{Deserialize, Serialize};

use crate::support::{reopen, signed_in};

async fn new_session() -> Session {
    Replica::local().await.unwrap().new_session()
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Item {
    name: String,
    #[serde(default)]
    count: u32,
}

#[tokio::test]
async fn an_element_is_found_and_removed_after_its_type_has_gained_a_field() {
    const CART: Set<Item> = Set::new("cart");
    let node = Replica::local().await.unwrap();
    let session = signed_in(&node, "ada").await;
    for stored in [r#"{"name":"book"}"#, r#"{"name":"book","count":0}"#] {
        session.insert(Set::<Vec<u8>, Raw>::with_codec("cart"), Vec::from(stored)).unwrap();
    }
    session.save().await.unwrap();
    let [book] = &session.items(CART).unwrap()[..] else { panic!("equal elements are one") };
    assert!(session.contains(CART, book).unwrap());
    session.withdraw(CART, book).unwrap();
    session.save().await.unwrap();
    assert_eq!(reopen(&node, &session).await.items(CART).unwrap(), []);
}

#[tokio::test]
async fn a_map_is_one_element_in_any_order() {
    const FILTERS: Set<HashMap<u8, u128>> = Set::new("filters");
    let map = |value| (0..8).map(|key| (key, value)).collect::<HashMap<_, _>>();
    let session = new_session().await;
    for _ in 0..10 {
        session.insert(FILTERS, map(u128::MAX)).unwrap();
    }
    session.insert(FILTERS, map(u128::MAX - 1)).unwrap();
    assert_eq!(session.items(Set::<Vec<u8>, Raw>::with_codec("filters")).unwrap().len(), 2);
    session.withdraw(FILTERS, map(u128::MAX)).unwrap();
    assert_eq!(session.items(FILTERS).unwrap(), [map(u128::MAX - 1)]);
}

#[tokio::test]
async fn a_float_is_read_exactly() {
    const RATE: Register<f64> = Register::new("rate");
    let session = new_session().await;
    for number in 1..1_000 {
        let rate = f64::from(number).sqrt() / 7.0;
        session.set(RATE, rate).unwrap();
        assert_eq!(session.get(RATE).unwrap().map(f64::to_bits), Some(rate.to_bits()), "{rate}");
    }
}

#[tokio::test]
async fn a_value_that_cannot_be_read_back_is_refused() {
    const PRICE: Register<f64> = Register::new("price");
    let session = new_session().await;
    session.set(PRICE, 1.5).unwrap();
    let in_set = session.insert(Set::<f64>::new("prices"), f64::NAN);
    for result in
        [session.set(PRICE, f64::NAN), session.update_if(PRICE, |_| f64::INFINITY), in_set]
    {
        assert!(matches!(result, Err(Error::Write(WriteError::Unreadable { .. }))), "{result:?}");
    }
    assert_eq!(session.get(PRICE).unwrap(), Some(1.5));
}

#[tokio::test]
async fn a_number_that_would_be_read_as_none_is_refused() {
    #[derive(Serialize, Deserialize)]
    enum Offer {
        Prices { by_day: HashMap<u8, Vec<(u128, Option<f32>)>> },
    }
    const PRICE: Register<Option<f64>> = Register::new("price");
    let offer = |price| Offer::Prices { by_day: [(1, vec![(u128::MAX, price)])].into() };
    let offers = Set::<Offer>::new("offers");
    let session = new_session().await;
    session.set(PRICE, None).unwrap();
    session.insert(offers.clone(), offer(None)).unwrap();
    let nested = session.insert(offers, offer(Some(f32::INFINITY)));
    for result in [session.set(PRICE, Some(f64::NAN)), nested] {
        assert!(matches!(result, Err(Error::Write(WriteError::Unreadable { .. }))), "{result:?}");
    }
}

#[tokio::test]
async fn a_type_that_reads_null_as_nan_may_store_it() {
    #[derive(Serialize, Deserialize)]
    struct Rate(#[serde(deserialize_with = "null_as_nan")] f64);
    fn null_as_nan<'de, D: serde::Deserializer<'de>>(json: D) -> Result<f64, D::Error> {
        Ok(Option::deserialize(json)?.unwrap_or(f64::NAN))
    }
    const RATE: Register<Rate> = Register::new("rate");
    let session = new_session().await;
    session.set(RATE, Rate(f64::NAN)).unwrap();
    assert!(session.get(RATE).unwrap().unwrap().0.is_nan());
}

#[tokio::test]
async fn the_names_that_the_library_interprets_are_reserved() {
    let session = new_session().await;
    for name in
        "check device earlier-ids label made-from namespace overflow persistent refresh-token renewed started-by".split(' ')
    {
        let name = format!("replica.{name}");
        let register = Register::<bool>::named(&name).unwrap();
        let added = session.add(Counter::named(&name).unwrap(), 1).map(drop);
        for result in [session.set(register.clone(), true), session.remove(register), added] {
            assert!(matches!(result, Err(Error::Write(WriteError::Reserved))), "{name}");
        }
    }
    session.set(Register::<i64>::new("replica.expiry"), 1).unwrap();
}

fn state(round: usize) -> Register<usize> {
    Register::named(format!("state {round}")).unwrap()
}

/// Saves once for each round; the last state stays.
async fn oauth_rounds(session: &Session, rounds: usize) {
    for round in 1..=rounds {
        session.set(state(round), round).unwrap();
        session.remove(state(round - 1)).unwrap();
        session.save().await.unwrap();
    }
}

#[tokio::test]
#[ignore = "long; `cargo x ci test` runs it"]
async fn one_key_for_each_oauth_state_works_for_100_000_rounds() {
    let session = new_session().await;
    oauth_rounds(&session, 100_000).await;
    assert_eq!(session.names().len(), 1);
    assert_eq!(session.get(state(100_000)).unwrap(), Some(100_000));
}

#[tokio::test]
async fn registers_without_a_name_of_their_own_behave_like_others_on_all_nodes() {
    let [n1, n2, n3] = cluster().await.unwrap();
    let session = signed_in(&n1, &"u".repeat(255)).await;
    oauth_rounds(&session, 400).await;

    let (one, other) = (reopen(&n1, &session).await, reopen(&n2, &session).await);
    one.set(state(401), 1).unwrap();
    one.update_if(state(400), |_| 1).unwrap();
    other.set(state(402), 2).unwrap();
    other.save().await.unwrap();
    other.update_if(state(400), |_| 2).unwrap();
    one.save().await.unwrap();
    let overtaken = other.save().await;
    assert!(matches!(overtaken, Err(Error::Commit(CommitError::Refused(EditError::Changed(_))))));

    let last = reopen(&n3, &other).await;
    last.remove(state(402)).unwrap();
    last.discard();
    last.renew();
    last.save().await.unwrap();
    let renewed = reopen(&n1, &last).await;
    let values = [399, 400, 401, 402].map(|round| renewed.get(state(round)).unwrap());
    assert_eq!(values, [None, Some(1), Some(1), Some(2)]);
    assert_eq!(renewed.user().unwrap().as_str().len(), 255);
}
