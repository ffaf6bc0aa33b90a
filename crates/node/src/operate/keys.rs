//! `replica-node sessions list` and `end` for the keys of the Redis port.

use replica::operate::{KeyPage, KeyRequest, Request, SessionRequest};
use serde_json::{Value, json};

use super::sessions::{items, print};
use super::{Operator, ask, text};
use crate::Result;
use crate::cli::OperateArgs;

pub(super) const UNCONFIRMED: &str = "this would delete all these keys in all databases, and sign \
    their users out; add --yes, or choose one key with --handle";

pub(super) async fn list(args: &OperateArgs, operator: &Operator, prefix: &str) -> Result<()> {
    const FIELDS: [&str; 6] = ["handle", "database", "type", "bytes", "last_write", "expires"];
    let mut keys = Vec::new();
    let take = |page: &Value| keys.extend_from_slice(items(&page["keys"]));
    for_each_page(operator, prefix, KeyRequest::List, take).await?;
    keys.sort_by(|one, other| other["last_write"].as_str().cmp(&one["last_write"].as_str()));
    let row = |[handle, database, kind, bytes, written, expires]: [String; 6]| {
        format!("{handle:<22}  {database:>2}  {kind:<9}  {bytes:>8}  {written:<20}  {expires}")
    };
    let titles = ["HANDLE", "DB", "TYPE", "BYTES", "LAST WRITTEN", "EXPIRES"];
    let mut lines = vec![row(titles.map(str::to_owned))];
    lines.extend(keys.iter().map(|key| row(FIELDS.map(|field| text(&key[field])))));
    if keys.is_empty() {
        lines = vec!["the Redis port has no such keys".to_owned()];
    }
    print(args, &keys.into(), &lines);
    Ok(())
}

pub(super) async fn end_all(args: &OperateArgs, operator: &Operator, prefix: &str) -> Result<()> {
    let mut ended = 0;
    let count = |page: &Value| ended += page["ended"].as_u64().unwrap_or(0);
    match for_each_page(operator, prefix, KeyRequest::End, count).await {
        Err(error) if ended > 0 => {
            Err(format!("{error}\nat least {ended} keys are deleted; run it again").into())
        }
        done => done.map(|()| print_ended(args, ended)),
    }
}

pub(super) async fn end_one(
    args: &OperateArgs,
    operator: &Operator,
    prefix: &str,
    handle: &str,
) -> Result<()> {
    let request = KeyRequest::EndOne { prefix: prefix.to_owned(), handle: handle.to_owned() };
    if ask(operator, &Request::Sessions(SessionRequest::Keys(request))).await?["ended"] == 0 {
        return Err("the Redis port has no such key; see `sessions list --keys`".into());
    }
    print_ended(args, 1);
    Ok(())
}

fn print_ended(args: &OperateArgs, ended: u64) {
    let noun = if ended == 1 { "key" } else { "keys" };
    print(args, &json!({ "ended": ended }), &[format!("deleted {ended} {noun}")]);
}

async fn for_each_page(
    operator: &Operator,
    prefix: &str,
    request: fn(KeyPage) -> KeyRequest,
    mut take: impl FnMut(&Value),
) -> Result<()> {
    let mut next = Some(0);
    while let Some(cursor) = next {
        let request = request(KeyPage { prefix: prefix.to_owned(), cursor });
        let page = ask(operator, &Request::Sessions(SessionRequest::Keys(request))).await?;
        take(&page);
        next = page["cursor"].as_u64();
    }
    Ok(())
}
