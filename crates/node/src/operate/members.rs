//! `members`, `members remove` and `members recover`.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;

use replica::operate::Request;
use serde_json::Value;
use transport::Operator;

use super::{
    ask, await_status, comma_list, connect, connect_to_voter, is_member, members_table, run, text,
};
use crate::cli::{MembersCommand, OperateArgs};
use crate::{Result, print_line};

/// How long a node may take to adopt a change of the members: longer than an election, and than a
/// recovery without a leader.
const ADOPTION_WAIT: Duration = Duration::from_secs(30);

/// `members` and its subcommands
pub(crate) fn members(args: &OperateArgs, command: Option<&MembersCommand>) -> Result<ExitCode> {
    let open = async {
        match command {
            Some(MembersCommand::Remove { .. }) => connect_to_voter(args).await,
            Some(MembersCommand::Recover { .. }) | None => connect(args, &args.node).await,
        }
    };
    run(open, async |operator| {
        match command {
            None => {}
            Some(MembersCommand::Remove { name, accept_loss }) => {
                remove(args, operator, name, *accept_loss).await?;
                print_line(&format!("{} was removed", name.escape_debug()));
            }
            Some(MembersCommand::Recover { yes: false }) => {
                print_line(
                    "This recovers the cluster from this node at once, even if it reaches only a \
                     minority.\nMembers that this node does not reach are removed. If they still \
                     run elsewhere,\nthere will be two clusters until they meet again. To \
                     continue, add --yes.",
                );
                return Ok(ExitCode::FAILURE);
            }
            Some(MembersCommand::Recover { yes: true }) => {
                let kept = ask(operator, &Request::Recover).await?;
                let unfinished = "the recovery was accepted, but the node is no member";
                await_status(operator, ADOPTION_WAIT, unfinished, is_member).await?;
                let members = comma_list(&kept["members"]);
                print_line(&format!("the cluster was recovered; members now: {members}"));
            }
        }
        let status = ask(operator, &Request::Status).await?;
        print_line(&if args.json { status["members"].to_string() } else { members_table(&status) });
        Ok(ExitCode::SUCCESS)
    })
}

/// Removes the member with this name or address, if there is one. Then every member forgets the
/// node, because each one keeps its own list of lost nodes.
async fn remove(args: &OperateArgs, voter: &Operator, node: &str, accept_loss: bool) -> Result<()> {
    let mut status = ask(voter, &Request::Status).await?;
    let member = members_in(&status).find(|it| it["name"] == node || it["address"] == node);
    let name = member.map(|member| text(&member["name"]));
    if let Some(name) = name.clone() {
        let removed = ask(voter, &Request::Remove { name, accept_loss }).await?;
        status = await_epoch(voter, removed["epoch"].as_u64()).await?;
    }

    let mut others = Vec::new();
    let mut unasked = Vec::new();
    for member in members_in(&status) {
        if member["name"] == status["name"]
            || name.as_ref().is_some_and(|it| member["name"] == **it)
        {
            continue;
        }
        match connect(args, &text(&member["address"])).await {
            Ok(other) => others.push(other),
            Err(error) => unasked.push(format!("{}: {error}", text(&member["name"]))),
        }
    }
    let all: Vec<&Operator> = others.iter().chain([voter]).collect();
    let was_lost = forget(&all, node, status["epoch"].as_u64()).await;
    for other in others {
        other.close().await;
    }

    if !was_lost? && name.is_none() {
        // The node refuses this, says why, and logs the attempt.
        ask(voter, &Request::Remove { name: node.to_owned(), accept_loss }).await?;
    }
    if unasked.is_empty() {
        return Ok(());
    }
    let problem = format!(
        "some members may still report {} as missing ({}); repeat the command with --node for each",
        node.escape_debug(),
        unasked.join("; ")
    );
    if name.is_none() {
        return Err(problem.into());
    }
    // The member is removed, which was the purpose.
    eprintln!("{problem}");
    Ok(())
}

/// Returns false if none of these members has lost that node.
async fn forget(members: &[&Operator], node: &str, epoch: Option<u64>) -> Result<bool> {
    // A member that has started after the failure knows only the address.
    let mut addresses = BTreeSet::new();
    let mut lists = Vec::new();
    for member in members {
        let lost = await_epoch(member, epoch).await?["lost_nodes"].take();
        for (address, name) in lost.as_object().into_iter().flatten() {
            if address == node || name == node {
                addresses.insert(address.clone());
            }
        }
        lists.push(lost);
    }
    for (member, lost) in members.iter().zip(lists) {
        for address in addresses.iter().filter(|address| lost.get(address).is_some()) {
            ask(member, &Request::Forget { address: address.clone() }).await?;
        }
    }
    Ok(!addresses.is_empty())
}

async fn await_epoch(member: &Operator, epoch: Option<u64>) -> Result<Value> {
    let unfinished = "a member has not adopted the latest list of members";
    await_status(member, ADOPTION_WAIT, unfinished, |status| status["epoch"].as_u64() >= epoch)
        .await
}

fn members_in(status: &Value) -> impl Iterator<Item = &Value> {
    status["members"].as_array().into_iter().flatten()
}
