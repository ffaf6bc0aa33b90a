//! `members`, `members remove` and `members recover`.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;

use futures_util::future::join_all;
use replica::operate::Request;
use serde_json::Value;

use super::{
    Operator, ask, await_status, comma_list, connect_to_voter, is_member, items, members_table,
    run, text,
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
            Some(MembersCommand::Recover { .. }) | None => Operator::connect(args).await,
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
                let status = await_status(operator, ADOPTION_WAIT, unfinished, is_member).await?;
                if !status["group"].is_null() {
                    give_up_on_other_members(args, &status).await;
                }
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
    let mut members = items(&status["members"]).iter();
    let member = members.find(|it| it["name"] == node || it["address"] == node).cloned();
    let mut addresses = BTreeSet::new();
    if let Some(member) = &member {
        let request = Request::Remove { name: text(&member["name"]), accept_loss };
        let removed = ask(voter, &request).await?;
        if status["group"].is_null() {
            // Fixed members have no lost nodes, and this one tells the others.
            return Ok(());
        }
        status = await_epoch(voter, removed["epoch"].as_u64()).await?;
        addresses.insert(text(&member["address"]));
    }
    addresses.extend(lost_addresses(&status, node));

    let mut problems = Vec::new();
    let mut others = Vec::new();
    let peers = items(&status["members"]).iter().filter(|peer| peer["name"] != status["name"]);
    for visited in join_all(peers.map(|peer| visit(args, peer, status["epoch"].as_u64()))).await {
        match visited {
            Ok((other, its_status)) => {
                addresses.extend(lost_addresses(&its_status, node));
                others.push(other);
            }
            Err(error) => problems.push(error.to_string()),
        }
    }
    // A member that has started after the failure knows only the address.
    for operator in others.iter().chain([voter]) {
        for address in &addresses {
            if let Err(error) = ask(operator, &Request::Forget { address: address.clone() }).await {
                problems.push(error.to_string());
            }
        }
    }
    join_all(others.into_iter().map(Operator::close)).await;

    if addresses.is_empty() {
        // The node refuses this, says why, and logs the attempt.
        ask(voter, &Request::Remove { name: node.to_owned(), accept_loss }).await?;
    }
    if problems.is_empty() {
        return Ok(());
    }
    let warning = format!(
        "some members may still report {} as missing; repeat the command with --node for each ({})",
        node.escape_debug(),
        problems.join("; ").replace(char::is_control, " ")
    );
    if member.is_none() {
        return Err(warning.into());
    }
    // The member is removed, which was the purpose.
    eprintln!("{warning}");
    Ok(())
}

/// Has the other members of a recovered cluster forget their lost nodes, which would keep them
/// withdrawn.
async fn give_up_on_other_members(args: &OperateArgs, status: &Value) {
    let give_up = async |peer: &Value| -> Result<()> {
        let (other, its_status) = visit(args, peer, status["epoch"].as_u64()).await?;
        for (address, _) in its_status["lost_nodes"].as_object().into_iter().flatten() {
            ask(&other, &Request::Forget { address: address.clone() }).await?;
        }
        other.close().await;
        Ok(())
    };
    let peers = items(&status["members"]).iter().filter(|peer| peer["name"] != status["name"]);
    for error in join_all(peers.map(give_up)).await.into_iter().filter_map(Result::err) {
        let problem = error.to_string().replace(char::is_control, " ");
        eprintln!(
            "a member may not resume serving; repeat the command with --node for it ({problem})"
        );
    }
}

/// Connects to a member, and returns its status once it has the view of this epoch.
async fn visit(
    args: &OperateArgs,
    member: &Value,
    epoch: Option<u64>,
) -> Result<(Operator, Value)> {
    let operator = Operator::connect_at(args, &text(&member["address"])).await?;
    let status = await_epoch(&operator, epoch).await?;
    Ok((operator, status))
}

/// The addresses at which the node with this status misses the one with that name or address.
fn lost_addresses(status: &Value, node: &str) -> Vec<String> {
    let mut addresses = Vec::new();
    for (address, name) in status["lost_nodes"].as_object().into_iter().flatten() {
        if address == node || name == node {
            addresses.push(address.clone());
        }
    }
    addresses
}

async fn await_epoch(member: &Operator, epoch: Option<u64>) -> Result<Value> {
    let unfinished = "a member has not adopted the latest list of members";
    await_status(member, ADOPTION_WAIT, unfinished, |status| status["epoch"].as_u64() >= epoch)
        .await
}
