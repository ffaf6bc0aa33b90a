//! The functions of the C library that this crate replaces. The linker prefers them to those of
//! glibc, which they call for threads outside of the simulation.
//!
//! # Safety
//! Each function has the contract of its manual page. Its unsafe block relies on that contract alone:
//! it reads and writes the caller's pointers as glibc would, or passes them on.
#![expect(unsafe_code, reason = "these functions are called from C, and call C")]

use std::collections::BTreeSet;
use std::ffi::{CStr, CString, c_char, c_int, c_long, c_uint, c_void};
use std::net::IpAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicPtr, AtomicU32, Ordering};
use std::time::Duration;
use std::{mem, ptr, slice};

use libc::{addrinfo, clockid_t, pthread_attr_t, pthread_t, sockaddr, socklen_t, timespec};

use crate::machine::{Machine, SPAWN_ON};
use crate::scheduler::Thread;
use crate::{disk, dns, lock};

/// The function of glibc with this name and type. A `OnceLock` could call `syscall`.
macro_rules! glibc {
    ($name:literal, fn $arguments:tt -> $result:ty) => {{
        type Function = unsafe extern "C" fn $arguments -> $result;
        static ADDRESS: AtomicPtr<c_void> = AtomicPtr::new(ptr::null_mut());
        if ADDRESS.load(Ordering::Relaxed).is_null() {
            ADDRESS.store(libc::dlsym(libc::RTLD_NEXT, $name.as_ptr()), Ordering::Relaxed);
        }
        mem::transmute::<*mut c_void, Function>(ADDRESS.load(Ordering::Relaxed))
    }};
}

fn fail(code: c_int) -> c_int {
    // SAFETY: each thread has its own `errno`.
    unsafe { *libc::__errno_location() = code };
    -1
}

fn duration(time: &timespec) -> Duration {
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

// --- time ---

#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: clockid_t, result: *mut timespec) -> c_int {
    let time = match (Machine::current(), clock) {
        (Some(machine), libc::CLOCK_REALTIME) => machine.wall(),
        (Some(machine), libc::CLOCK_MONOTONIC) => machine.monotonic(),
        (Some(_), libc::CLOCK_BOOTTIME) => Machine::uptime(),
        _ => unsafe {
            return glibc!(c"clock_gettime", fn(clockid_t, *mut timespec) -> c_int)(clock, result);
        },
    };
    let time = timespec { tv_sec: time.as_secs() as _, tv_nsec: time.subsec_nanos().into() };
    unsafe { result.write(time) };
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn clock_nanosleep(
    clock: clockid_t,
    flags: c_int,
    time: *const timespec,
    left: *mut timespec,
) -> c_int {
    unsafe {
        let Some(thread) = Thread::current() else {
            let real = glibc!(
                c"clock_nanosleep",
                fn(clockid_t, c_int, *const timespec, *mut timespec) -> c_int
            );
            return real(clock, flags, time, left);
        };
        assert_eq!(flags, 0, "a sleep until an absolute time is not simulated");
        thread.sleep(duration(&*time));
    }
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn nanosleep(time: *const timespec, left: *mut timespec) -> c_int {
    match unsafe { clock_nanosleep(libc::CLOCK_MONOTONIC, 0, time, left) } {
        0 => 0,
        code => fail(code),
    }
}

// --- locks and random numbers ---

/// It is variadic in C. Linux passes integers to both kinds of function in the same way.
#[unsafe(no_mangle)]
unsafe extern "C" fn syscall(
    number: c_long,
    a: usize,
    b: usize,
    c: usize,
    d: usize,
    e: usize,
    f: usize,
) -> c_long {
    unsafe {
        match (Thread::current(), number) {
            (Some(thread), libc::SYS_futex) => {
                futex(thread, a, b as c_int, c as u32, d as _).into()
            }
            (Some(_), libc::SYS_getrandom) if b == 0 => 0,
            (Some(thread), libc::SYS_getrandom) => {
                ptr::write_bytes(a as *mut u8, 0, b);
                thread.fill_random(slice::from_raw_parts_mut(a as *mut u8, b));
                b as c_long
            }
            _ => glibc!(c"syscall", fn(c_long, ...) -> c_long)(number, a, b, c, d, e, f),
        }
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(bytes: *mut c_void, length: usize, flags: c_uint) -> isize {
    unsafe {
        syscall(libc::SYS_getrandom, bytes as usize, length, flags as usize, 0, 0, 0) as isize
    }
}

/// Every lock, channel and condition variable in Rust blocks here.
unsafe fn futex(
    thread: &'static Thread,
    address: usize,
    operation: c_int,
    value: u32,
    time: *const timespec,
) -> c_int {
    let origin = match operation & !libc::FUTEX_PRIVATE_FLAG {
        libc::FUTEX_WAKE => return thread.wake(address, value as usize) as c_int,
        libc::FUTEX_WAIT => thread.machine.monotonic(),
        libc::FUTEX_WAIT_BITSET => Duration::ZERO,
        other => panic!("futex operation {other} is not simulated"),
    };
    if unsafe { AtomicU32::from_ptr(address as _) }.load(Ordering::Relaxed) != value {
        return fail(libc::EAGAIN);
    }
    let deadline = unsafe { time.as_ref() }.map(|time| origin.saturating_add(duration(time)));
    if thread.block(Some(address), deadline) { 0 } else { fail(libc::ETIMEDOUT) }
}

/// Blocks or wakes a thread of the system.
pub(crate) fn real_futex(word: &AtomicU32, operation: c_int, value: u32) {
    let operation = operation | libc::FUTEX_PRIVATE_FLAG;
    // SAFETY: the word outlives the call, and a null pointer means no timeout.
    unsafe {
        let real = glibc!(c"syscall", fn(c_long, ...) -> c_long);
        real(libc::SYS_futex, word.as_ptr(), operation, value, ptr::null::<timespec>());
    }
}

// --- threads ---

type Main = unsafe extern "C" fn(*mut c_void) -> *mut c_void;

/// The simulated threads that have not ended.
static RUNNING: Mutex<BTreeSet<pthread_t>> = Mutex::new(BTreeSet::new());

struct Start {
    thread: &'static Thread,
    main: Main,
    argument: *mut c_void,
}

/// Ends the turn of a thread. It is the first thread-local value, so it is dropped last.
struct ExitGuard;

impl Drop for ExitGuard {
    fn drop(&mut self) {
        // SAFETY: it has no precondition.
        let id = unsafe { libc::pthread_self() };
        lock(&RUNNING).remove(&id);
        Thread::exit(id as usize);
    }
}

unsafe extern "C" fn run_thread(start: *mut c_void) -> *mut c_void {
    thread_local!(static GUARD: ExitGuard = const { ExitGuard });
    // SAFETY: `pthread_create` has given up this box.
    let start = unsafe { Box::from_raw(start.cast::<Start>()) };
    start.thread.enter();
    GUARD.with(|_| {});
    unsafe { (start.main)(start.argument) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_create(
    id: *mut pthread_t,
    attributes: *const pthread_attr_t,
    main: Main,
    argument: *mut c_void,
) -> c_int {
    unsafe {
        let real = glibc!(
            c"pthread_create",
            fn(*mut pthread_t, *const pthread_attr_t, Main, *mut c_void) -> c_int
        );
        let Some(parent) = Machine::current() else { return real(id, attributes, main, argument) };
        let thread = Thread::new(SPAWN_ON.take().unwrap_or(parent));
        let start = Box::into_raw(Box::new(Start { thread, main, argument }));
        let code = real(id, attributes, run_thread, start.cast());
        assert_eq!(code, 0, "the system has refused another thread");
        lock(&RUNNING).insert(*id);
        thread.make_ready();
    }
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_join(id: pthread_t, result: *mut *mut c_void) -> c_int {
    if let Some(thread) = Thread::current().filter(|_| lock(&RUNNING).contains(&id)) {
        thread.block(Some(id as usize), None);
    }
    unsafe { glibc!(c"pthread_join", fn(pthread_t, *mut *mut c_void) -> c_int)(id, result) }
}

// --- disks and names ---

/// Variadic like `syscall`. Only the id of the boot and the host name differ from the real files.
#[unsafe(no_mangle)]
unsafe extern "C" fn open64(path: *const c_char, flags: c_int, rights: c_uint) -> c_int {
    unsafe {
        let real = glibc!(c"open64", fn(*const c_char, c_int, ...) -> c_int);
        let text = match (Machine::current(), CStr::from_ptr(path).to_bytes()) {
            (Some(machine), b"/proc/sys/kernel/random/boot_id") => {
                machine.boot.load(Ordering::Relaxed).to_string()
            }
            (Some(machine), b"/proc/sys/kernel/hostname") => machine.name().to_owned(),
            _ => return real(path, flags, rights),
        };
        let file = libc::memfd_create(c"simulated".as_ptr(), libc::MFD_CLOEXEC);
        libc::pwrite(file, text.as_ptr().cast(), text.len(), 0);
        file
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn fsync(descriptor: c_int) -> c_int {
    match Thread::current().map(|thread| disk::sync(thread, descriptor)) {
        None => unsafe { glibc!(c"fsync", fn(c_int) -> c_int)(descriptor) },
        Some(Ok(())) => 0,
        Some(Err(error)) => fail(error.raw_os_error().unwrap_or(libc::EIO)),
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn fdatasync(descriptor: c_int) -> c_int {
    unsafe { fsync(descriptor) }
}

/// glibc builds each entry from a numeric address, so that its `freeaddrinfo` can free the list.
#[unsafe(no_mangle)]
unsafe extern "C" fn getaddrinfo(
    name: *const c_char,
    service: *const c_char,
    hints: *const addrinfo,
    list: *mut *mut addrinfo,
) -> c_int {
    unsafe {
        let real = glibc!(
            c"getaddrinfo",
            fn(*const c_char, *const c_char, *const addrinfo, *mut *mut addrinfo) -> c_int
        );
        let Some(thread) = Thread::current().filter(|_| !name.is_null()) else {
            return real(name, service, hints, list);
        };
        thread.sleep(dns::query_time());
        let Some(addresses) = dns::resolve(&CStr::from_ptr(name).to_string_lossy()) else {
            return libc::EAI_AGAIN;
        };
        let mut end = list;
        for address in addresses {
            let address = CString::new(address.to_string()).expect("an address has no null byte");
            assert_eq!(real(address.as_ptr(), service, hints, end), 0, "{address:?} is numeric");
            while !(*end).is_null() {
                end = &raw mut (**end).ai_next;
            }
        }
        if end == list { libc::EAI_NONAME } else { 0 }
    }
}

// --- routes ---

fn own_address() -> Option<IpAddr> {
    Machine::current()?.route_source()
}

/// On a machine with an address, the socket of the system stays unconnected.
#[unsafe(no_mangle)]
unsafe extern "C" fn connect(socket: c_int, to: *const sockaddr, length: socklen_t) -> c_int {
    if own_address().is_some() {
        return 0;
    }
    unsafe {
        glibc!(c"connect", fn(c_int, *const sockaddr, socklen_t) -> c_int)(socket, to, length)
    }
}

/// Programs learn the source of a route by connecting a socket, and then calling this.
#[unsafe(no_mangle)]
unsafe extern "C" fn getsockname(
    socket: c_int,
    result: *mut sockaddr,
    length: *mut socklen_t,
) -> c_int {
    unsafe {
        let real = glibc!(c"getsockname", fn(c_int, *mut sockaddr, *mut socklen_t) -> c_int);
        let has_room = *length as usize >= mem::size_of::<libc::sockaddr_in>();
        let code = real(socket, result, length);
        if let Some(IpAddr::V4(own)) = own_address()
            && code == 0
            && has_room
            && c_int::from((*result).sa_family) == libc::AF_INET
        {
            (*result.cast::<libc::sockaddr_in>()).sin_addr.s_addr = own.to_bits().to_be();
        }
        code
    }
}

// --- waiting for real sockets ---

/// Threads in `epoll_wait` block at this address, which no futex can have.
const EPOLL_ADDRESS: usize = 1;

/// Lets each thread in `epoll_wait` look for events. Those of this machine handle them at once.
pub fn poll_sockets() {
    if let Some(thread) = Thread::current() {
        thread.wake(EPOLL_ADDRESS, usize::MAX);
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn epoll_wait(
    epoll: c_int,
    events: *mut libc::epoll_event,
    length: c_int,
    timeout_ms: c_int,
) -> c_int {
    unsafe {
        let real = glibc!(c"epoll_wait", fn(c_int, *mut libc::epoll_event, c_int, c_int) -> c_int);
        let Some(thread) = Thread::current() else {
            return real(epoll, events, length, timeout_ms);
        };
        let deadline = match u64::try_from(timeout_ms) {
            Ok(ms) => Some(thread.machine.monotonic() + Duration::from_millis(ms)),
            Err(_) => None,
        };
        loop {
            let ready = real(epoll, events, length, 0);
            if ready != 0 || timeout_ms == 0 || !thread.block(Some(EPOLL_ADDRESS), deadline) {
                return ready;
            }
        }
    }
}
