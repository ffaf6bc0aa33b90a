//! Reads the commands that concern only the connection.

use super::arguments::{Arguments, integer, name};
use super::{
    Command, CommandError, ConnectionCommand, Credentials, DATABASES, Parsed, Parser, Topic,
};
use crate::Protocol;

pub(super) fn parser(command: &[u8]) -> Option<Parser> {
    use Command::Connection;
    use ConnectionCommand::{
        Commands, Discard, Echo, Exec, Info, Multi, Ping, Quit, Reset, Subscribe, Unsubscribe,
    };
    use Topic::{Channel, Pattern};
    let parser: Parser = match command {
        b"ping" => |it| Ok(Connection(Ping(it.optional()))),
        b"echo" => |it| Ok(Connection(Echo(it.required()?))),
        b"hello" => hello,
        b"auth" => auth,
        b"select" => select,
        b"quit" => |it| it.optional_names().map(|_| Connection(Quit)),
        b"reset" => |_| Ok(Connection(Reset)),
        b"client" => client,
        b"command" => |it| it.optional_names().map(|_| Connection(Commands)),
        b"info" => |it| Ok(Connection(Info(it.optional_names()?))),
        b"config" => config,
        b"time" => |_| Ok(Connection(ConnectionCommand::Time)),
        b"slowlog" => slowlog,
        b"latency" => latency,
        b"multi" => |_| Ok(Connection(Multi)),
        b"exec" => |_| Ok(Connection(Exec)),
        b"discard" => |_| Ok(Connection(Discard)),
        b"subscribe" => |it| Ok(Connection(Subscribe(Channel, it.names()?))),
        b"psubscribe" => |it| Ok(Connection(Subscribe(Pattern, it.names()?))),
        b"unsubscribe" => |it| Ok(Connection(Unsubscribe(Channel, it.optional_names()?))),
        b"punsubscribe" => |it| Ok(Connection(Unsubscribe(Pattern, it.optional_names()?))),
        _ => return None,
    };
    Some(parser)
}

fn hello(arguments: &mut Arguments) -> Parsed {
    let protocol = match arguments.optional().map(|version| integer(&version)).transpose()? {
        None => None,
        Some(2) => Some(Protocol::Resp2),
        Some(3) => Some(Protocol::Resp3),
        Some(_) => return Err(CommandError::ProtocolVersion),
    };
    let mut credentials = None;
    let mut client_name = None;
    while let Some(option) = arguments.option() {
        match option.as_bytes() {
            b"auth" => {
                let user = Some(arguments.option_value()?);
                credentials = Some(Credentials { user, password: arguments.option_value()? });
            }
            b"setname" => client_name = Some(name(arguments.option_value()?)?),
            _ => return Err(CommandError::Syntax),
        }
    }
    Ok(Command::Connection(ConnectionCommand::Hello { protocol, credentials, name: client_name }))
}

fn auth(arguments: &mut Arguments) -> Parsed {
    let user = match arguments.len() {
        0 | 1 => None,
        2 => arguments.optional(),
        _ => return Err(CommandError::Syntax),
    };
    let password = arguments.required()?;
    Ok(Command::Connection(ConnectionCommand::Auth(Credentials { user, password })))
}

fn select(arguments: &mut Arguments) -> Parsed {
    let [index] = arguments.exactly()?;
    let index = u8::try_from(integer(&index)?).ok().filter(|index| *index < DATABASES);
    Ok(Command::Connection(ConnectionCommand::Select(index.ok_or(CommandError::Database)?)))
}

fn client(arguments: &mut Arguments) -> Parsed {
    let subcommand = arguments.subcommand()?;
    Ok(Command::Connection(match subcommand.as_bytes() {
        b"id" => ConnectionCommand::ClientId,
        b"getname" => ConnectionCommand::ClientName,
        b"setname" => ConnectionCommand::SetClientName(arguments.name()?),
        b"setinfo" => {
            let [_attribute, _value] = arguments.exactly()?;
            ConnectionCommand::SetClientInfo
        }
        b"maint_notifications" => return Err(CommandError::MaintenanceNotifications),
        _ => return Err(CommandError::UnknownSubcommand("client", subcommand.printable())),
    }))
}

fn config(arguments: &mut Arguments) -> Parsed {
    let subcommand = arguments.subcommand()?;
    Ok(Command::Connection(match subcommand.as_bytes() {
        b"get" => ConnectionCommand::ConfigGet(arguments.names()?),
        b"set" => {
            let [setting, classes] = arguments.exactly()?;
            if !setting.eq_ignore_ascii_case(b"notify-keyspace-events") {
                return Err(CommandError::Unsupported("settings that CONFIG SET can change"));
            }
            ConnectionCommand::SetKeyspaceEvents(classes)
        }
        _ => return Err(CommandError::UnknownSubcommand("config", subcommand.printable())),
    }))
}

fn slowlog(arguments: &mut Arguments) -> Parsed {
    let subcommand = arguments.subcommand()?;
    Ok(Command::Connection(match subcommand.as_bytes() {
        b"get" => {
            let _count = arguments.optional();
            ConnectionCommand::SlowCommands
        }
        b"len" => ConnectionCommand::SlowCommandCount,
        _ => return Err(CommandError::UnknownSubcommand("slowlog", subcommand.printable())),
    }))
}

fn latency(arguments: &mut Arguments) -> Parsed {
    let subcommand = arguments.subcommand()?;
    Ok(Command::Connection(match subcommand.as_bytes() {
        b"latest" => ConnectionCommand::SlowCommands,
        b"histogram" => {
            let _commands = arguments.optional_names()?;
            ConnectionCommand::LatencyHistograms
        }
        _ => return Err(CommandError::UnknownSubcommand("latency", subcommand.printable())),
    }))
}
