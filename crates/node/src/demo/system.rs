//! Everything in this crate that differs between Unix and Windows: the processes of the demo.

#[cfg(unix)]
pub(crate) use unix::{CAN_PAUSE, StopSignals, send, use_own_group};
#[cfg(windows)]
pub(crate) use windows::{CAN_PAUSE, StopSignals, send, use_own_group};

/// What can be done to a node that runs with `--end-with-stdin`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Signal {
    Kill,
    Terminate,
    Pause,
    Resume,
}

#[cfg(unix)]
mod unix {
    use std::io;

    use rustix::process::{self, Pid};
    use tokio::process::{ChildStdin, Command};
    use tokio::signal::unix::{self, SignalKind, signal};

    use super::Signal;

    pub(crate) const CAN_PAUSE: bool = true;

    pub(crate) fn send(signal: Signal, pid: u32, _: &mut Option<ChildStdin>) -> io::Result<()> {
        let signal = match signal {
            Signal::Kill => process::Signal::KILL,
            Signal::Terminate => process::Signal::TERM,
            Signal::Pause => process::Signal::STOP,
            Signal::Resume => process::Signal::CONT,
        };
        let pid = pid.try_into().ok().and_then(Pid::from_raw).ok_or(io::ErrorKind::NotFound)?;
        Ok(process::kill_process(pid, signal)?)
    }

    /// Keeps Ctrl-C from the process.
    pub(crate) fn use_own_group(command: &mut Command) {
        command.process_group(0);
    }

    /// Ctrl-C, a closed terminal, or `kill`.
    pub(crate) struct StopSignals {
        interrupt: unix::Signal,
        hangup: unix::Signal,
        terminate: unix::Signal,
    }

    impl StopSignals {
        pub(crate) fn listen() -> io::Result<Self> {
            Ok(Self {
                interrupt: signal(SignalKind::interrupt())?,
                hangup: signal(SignalKind::hangup())?,
                terminate: signal(SignalKind::terminate())?,
            })
        }

        pub(crate) async fn recv(&mut self) {
            tokio::select! {
                _ = self.interrupt.recv() => {}
                _ = self.hangup.recv() => {}
                _ = self.terminate.recv() => {}
            }
        }
    }
}

#[cfg(windows)]
mod windows {
    use std::io;

    use tokio::process::{ChildStdin, Command};
    use tokio::signal::windows::{CtrlC, CtrlClose, ctrl_c, ctrl_close};

    use super::Signal;

    pub(crate) const CAN_PAUSE: bool = false;

    /// A flag of `CreateProcess`.
    const CREATE_NEW_PROCESS_GROUP: u32 = 0x200;

    /// Windows has no signals. A node whose input is closed ends at once, without a drain.
    pub(crate) fn send(signal: Signal, _: u32, stdin: &mut Option<ChildStdin>) -> io::Result<()> {
        match signal {
            Signal::Kill | Signal::Terminate => *stdin = None,
            Signal::Pause => return Err(io::ErrorKind::Unsupported.into()),
            Signal::Resume => {}
        }
        Ok(())
    }

    /// Keeps Ctrl-C from the process.
    pub(crate) fn use_own_group(command: &mut Command) {
        command.creation_flags(CREATE_NEW_PROCESS_GROUP);
    }

    /// Ctrl-C, or a closed console.
    pub(crate) struct StopSignals {
        interrupt: CtrlC,
        close: CtrlClose,
    }

    impl StopSignals {
        pub(crate) fn listen() -> io::Result<Self> {
            Ok(Self { interrupt: ctrl_c()?, close: ctrl_close()? })
        }

        pub(crate) async fn recv(&mut self) {
            tokio::select! {
                _ = self.interrupt.recv() => {}
                _ = self.close.recv() => {}
            }
        }
    }
}
