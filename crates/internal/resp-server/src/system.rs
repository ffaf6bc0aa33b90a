//! What differs between operating systems: Unix sockets, the limit for open files, and the time of a
//! thread.

#[cfg(not(unix))]
pub(crate) use other::*;
#[cfg(unix)]
pub(crate) use unix::*;

#[cfg(unix)]
mod unix {
    use std::fs;
    use std::io::{self, ErrorKind};
    use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
    use std::path::{Path, PathBuf};
    use std::time::Duration;

    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    use rustix::time::{ClockId, clock_gettime};
    use tokio::net::{UnixSocket, UnixStream};

    /// The owner and the group may connect.
    const PERMISSIONS: u32 = 0o660;

    /// Removes its file when it is dropped.
    pub(crate) struct UnixListener {
        listener: tokio::net::UnixListener,
        path: PathBuf,
    }

    impl UnixListener {
        pub(crate) fn bind(path: &Path, backlog: u32) -> io::Result<Self> {
            match fs::symlink_metadata(path) {
                Ok(file) if !file.file_type().is_socket() => {
                    return Err(io::Error::other("this file exists and is not a socket"));
                }
                Ok(_) if is_abandoned(path) => fs::remove_file(path)?,
                Ok(_) | Err(_) => {}
            }
            let socket = UnixSocket::new_stream()?;
            socket.bind(path)?;
            // Nobody can connect before `listen`.
            fs::set_permissions(path, fs::Permissions::from_mode(PERMISSIONS))?;
            Ok(Self { listener: socket.listen(backlog)?, path: path.to_owned() })
        }

        pub(crate) async fn accept(&self) -> io::Result<UnixStream> {
            Ok(self.listener.accept().await?.0)
        }
    }

    impl Drop for UnixListener {
        fn drop(&mut self) {
            // The next start removes it otherwise.
            let _ = fs::remove_file(&self.path);
        }
    }

    /// True for the socket of a process that was killed.
    fn is_abandoned(path: &Path) -> bool {
        let connected = std::os::unix::net::UnixStream::connect(path);
        connected.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
    }

    /// Raises the limit for open files to `wanted`, as far as the system allows. Returns the limit.
    pub(crate) fn allow_open_files(wanted: u64) -> u64 {
        let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
        let current = current.unwrap_or(u64::MAX);
        let raised = wanted.min(maximum.unwrap_or(u64::MAX));
        let raise = || setrlimit(Resource::Nofile, Rlimit { current: Some(raised), maximum });
        if raised > current && raise().is_ok() { raised } else { current }
    }

    /// The processor time that this thread has got.
    pub(crate) fn thread_time() -> Duration {
        clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
    }
}

#[cfg(not(unix))]
mod other {
    use std::io::{self, ErrorKind};
    use std::path::Path;
    use std::sync::LazyLock;
    use std::time::{Duration, Instant};

    use tokio::net::TcpStream;

    pub(crate) enum UnixListener {}

    impl UnixListener {
        pub(crate) fn bind(_: &Path, _: u32) -> io::Result<Self> {
            Err(io::Error::new(ErrorKind::Unsupported, "this system has no Unix sockets"))
        }

        pub(crate) async fn accept(&self) -> io::Result<TcpStream> {
            match *self {}
        }
    }

    /// Sockets do not count as open files here.
    pub(crate) fn allow_open_files(wanted: u64) -> u64 {
        wanted
    }

    /// The standard library does not read the time of a thread, so all time counts.
    pub(crate) fn thread_time() -> Duration {
        static START: LazyLock<Instant> = LazyLock::new(Instant::now);
        START.elapsed()
    }
}
