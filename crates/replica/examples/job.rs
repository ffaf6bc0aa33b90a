//! A background job that writes to the session of the visitor who requested it, without HTTP. Run
//! `cargo run --example job`.

use replica::{Counter, Register, Replica, SessionId};

const PERCENT: Counter = Counter::new("percent"); // a page of the visitor can show it
const REPORT: Register<String> = Register::new("report");

/// May run on any node. The token ensures that the job sees the visitor's latest writes.
async fn write_report(
    replica: Replica,
    id: SessionId,
    token: Option<String>,
) -> replica::Result<()> {
    let session = replica.open(id, token.as_deref()).await?;
    let mut report = String::new();
    for quarter in 1..=4 {
        report += &format!("Q{quarter} ");
        session.add(PERCENT, 25)?;
        session.save().await?; // fails once the visitor has logged out, and ends the job
    }
    session.set(REPORT, report.trim())?;
    session.save().await?;
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let replica = Replica::local().await?;
    // In a web application, the handler gets this session as its argument.
    let session = replica.new_session();
    session.sign_in("ada")?;
    session.save().await?;
    let id = session.id().ok_or("a saved session has an id")?;
    tokio::spawn(write_report(replica.clone(), id, session.token())).await??;

    session.save().await?; // also loads what the job has written
    println!("{} %: {}", session.count(PERCENT)?, session.get(REPORT)?.unwrap_or_default());
    replica.end_all("ada").await?;
    Ok(replica.stop().await?)
}
