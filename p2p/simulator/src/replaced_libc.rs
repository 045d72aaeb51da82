//! The functions of libc that this program replaces, for all code that is linked into it.
//!
//! They give it the virtual clock, seeded entropy, and UDP sockets on the simulated internet. No socket of the real
//! internet can be opened. Each has the contract of its namesake, and so trusts the caller's pointers.

#![allow(unsafe_code, reason = "these are C functions")]
#![allow(
    clippy::cast_possible_truncation,
    clippy::expect_used,
    reason = "the kernel returns the results of all calls as `long`"
)]

use libc::{
    c_int, c_long, c_uint, c_void, epoll_event, mmsghdr, msghdr, sockaddr, sockaddr_in, socklen_t,
    ssize_t, timespec,
};
use nsn_simulator::{clock, kernel::kernel, random};
use std::{
    net::{Ipv4Addr, SocketAddrV4},
    ptr, slice,
    sync::atomic::{AtomicPtr, Ordering::Relaxed},
    time::Duration,
};

const ADDRESS_LEN: socklen_t = size_of::<sockaddr_in>() as socklen_t;

/// Calls the real kernel.
macro_rules! real {
    ($number:expr $(, $argument:expr)*) => {
        real_syscall()($number $(, $argument as c_long)*)
    };
}

/// The `syscall` of libc, which the one below hides.
fn real_syscall() -> unsafe extern "C" fn(c_long, ...) -> c_long {
    static FUNCTION: AtomicPtr<c_void> = AtomicPtr::new(ptr::null_mut());
    if FUNCTION.load(Relaxed).is_null() {
        // SAFETY: The name ends with a zero.
        FUNCTION.store(unsafe { libc::dlsym(libc::RTLD_NEXT, c"syscall".as_ptr()) }, Relaxed);
    }
    // SAFETY: The pointer is null or that of a function with this type.
    let function: Option<_> = unsafe { std::mem::transmute(FUNCTION.load(Relaxed)) };
    function.expect("a libc that is linked dynamically")
}

fn fail(errno: c_int) -> c_int {
    // SAFETY: Each thread has its `errno`.
    unsafe { *libc::__errno_location() = errno };
    -1
}

fn from_c(addr: sockaddr_in) -> SocketAddrV4 {
    let ip = Ipv4Addr::from_bits(u32::from_be(addr.sin_addr.s_addr));
    SocketAddrV4::new(ip, u16::from_be(addr.sin_port))
}

fn to_c(addr: SocketAddrV4) -> sockaddr_in {
    sockaddr_in {
        sin_family: libc::AF_INET as libc::sa_family_t,
        sin_port: addr.port().to_be(),
        sin_addr: libc::in_addr { s_addr: addr.ip().to_bits().to_be() },
        sin_zero: [0; 8],
    }
}

fn is_socket(fd: c_int) -> bool {
    kernel().local_addr(fd).is_some()
}

/// Some libraries ask for entropy by the number of the call. The calling conventions of x86-64 and AArch64 pass the
/// arguments of a variadic function like these.
#[unsafe(no_mangle)]
unsafe extern "C" fn syscall(
    number: c_long,
    a: c_long,
    b: c_long,
    c: c_long,
    d: c_long,
    e: c_long,
    f: c_long,
) -> c_long {
    match number {
        libc::SYS_getrandom => unsafe { getrandom(a as *mut c_void, b as usize, 0) as c_long },
        _ => unsafe { real!(number, a, b, c, d, e, f) },
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut c_void, len: usize, _flags: c_uint) -> ssize_t {
    if len > 0 {
        // The caller need not have initialised the bytes.
        unsafe { buffer.write_bytes(0, len) };
        random::fill(unsafe { slice::from_raw_parts_mut(buffer.cast(), len) });
    }
    len.cast_signed()
}

#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(id: libc::clockid_t, result: *mut timespec) -> c_int {
    let time = match id {
        libc::CLOCK_PROCESS_CPUTIME_ID | libc::CLOCK_THREAD_CPUTIME_ID => {
            return unsafe { real!(libc::SYS_clock_gettime, id, result) as c_int };
        }
        libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE => {
            clock::WALL_CLOCK_OFFSET + clock::read()
        }
        // Only jemalloc reads this one. How often depends on logs and file names, so it must take no time.
        libc::CLOCK_MONOTONIC_COARSE => clock::now(),
        _ => clock::read(),
    };
    let time =
        timespec { tv_sec: time.as_secs().cast_signed(), tv_nsec: time.subsec_nanos().into() };
    unsafe { result.write(time) };
    0
}

/// A Unix socket without an address stands behind each UDP socket, so that other calls on it do no harm.
#[unsafe(no_mangle)]
unsafe extern "C" fn socket(domain: c_int, kind: c_int, _protocol: c_int) -> c_int {
    let flags = libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK;
    if domain != libc::AF_INET || kind & !flags != libc::SOCK_DGRAM {
        return fail(libc::EAFNOSUPPORT);
    }
    let fd = unsafe { real!(libc::SYS_socket, libc::AF_UNIX, kind, 0) as c_int };
    if fd >= 0 {
        kernel().open_socket(fd);
    }
    fd
}

#[unsafe(no_mangle)]
unsafe extern "C" fn bind(fd: c_int, addr: *const sockaddr, _len: socklen_t) -> c_int {
    if !is_socket(fd) {
        return fail(libc::ENOTSOCK);
    }
    let port = from_c(unsafe { addr.cast::<sockaddr_in>().read_unaligned() }).port();
    if kernel().bind(fd, port) { 0 } else { fail(libc::EADDRINUSE) }
}

/// Programs connect a UDP socket to learn their own address, which it has already.
#[unsafe(no_mangle)]
unsafe extern "C" fn connect(fd: c_int, _addr: *const sockaddr, _len: socklen_t) -> c_int {
    if is_socket(fd) { 0 } else { fail(libc::ENOTSOCK) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getsockname(fd: c_int, addr: *mut sockaddr, len: *mut socklen_t) -> c_int {
    let Some(local) = kernel().local_addr(fd) else { return fail(libc::ENOTSOCK) };
    unsafe { addr.cast::<sockaddr_in>().write_unaligned(to_c(local)) };
    unsafe { len.write(ADDRESS_LEN) };
    0
}

/// Options have no effect. Those of UDP fail, so that quinn sends and receives single packets.
#[unsafe(no_mangle)]
unsafe extern "C" fn setsockopt(
    _fd: c_int,
    level: c_int,
    _name: c_int,
    _value: *const c_void,
    _len: socklen_t,
) -> c_int {
    if level == libc::SOL_UDP { fail(libc::ENOPROTOOPT) } else { 0 }
}

/// It takes one buffer and an address, as quinn gives them.
#[unsafe(no_mangle)]
unsafe extern "C" fn sendmsg(fd: c_int, message: *const msghdr, _flags: c_int) -> ssize_t {
    let message = unsafe { &*message };
    if message.msg_iovlen != 1 || message.msg_namelen < ADDRESS_LEN {
        return fail(libc::EINVAL) as ssize_t;
    }
    let to = from_c(unsafe { message.msg_name.cast::<sockaddr_in>().read_unaligned() });
    let buffer = unsafe { *message.msg_iov };
    let data = unsafe { slice::from_raw_parts(buffer.iov_base.cast(), buffer.iov_len) }.to_vec();

    let is_sent = kernel().send(fd, to, data);
    if is_sent { buffer.iov_len.cast_signed() } else { fail(libc::ENOTSOCK) as ssize_t }
}

/// Each message has one buffer and space for an address, as quinn gives them.
#[unsafe(no_mangle)]
unsafe extern "C" fn recvmmsg(
    fd: c_int,
    messages: *mut mmsghdr,
    capacity: c_uint,
    _flags: c_int,
    _timeout: *mut timespec,
) -> c_int {
    let mut count = 0;
    for message in unsafe { slice::from_raw_parts_mut(messages, capacity as usize) } {
        let Some(packet) = kernel().receive(fd) else { break };
        let header = &mut message.msg_hdr;
        let buffer = unsafe { *header.msg_iov };
        let len = packet.data.len().min(buffer.iov_len);
        unsafe { ptr::copy_nonoverlapping(packet.data.as_ptr(), buffer.iov_base.cast(), len) };
        unsafe { header.msg_name.cast::<sockaddr_in>().write_unaligned(to_c(packet.from)) };

        header.msg_namelen = ADDRESS_LEN;
        header.msg_controllen = 0;
        message.msg_len = len as c_uint;
        count += 1;
    }
    if count > 0 { count } else { fail(libc::EAGAIN) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn write(fd: c_int, buffer: *const c_void, len: usize) -> ssize_t {
    // A panic may be printed while the kernel is locked.
    if fd > libc::STDERR_FILENO && kernel().wake(fd) {
        return len.cast_signed();
    }
    unsafe { real!(libc::SYS_write, fd, buffer, len) as ssize_t }
}

/// It is variadic, like [`syscall`].
#[unsafe(no_mangle)]
unsafe extern "C" fn fcntl(fd: c_int, command: c_int, argument: c_long) -> c_int {
    let result = unsafe { real!(libc::SYS_fcntl, fd, command, argument) as c_int };
    if command == libc::F_DUPFD_CLOEXEC && result >= 0 {
        kernel().duplicate(fd, result);
    }
    result
}

#[unsafe(no_mangle)]
unsafe extern "C" fn close(fd: c_int) -> c_int {
    kernel().close(fd);
    unsafe { real!(libc::SYS_close, fd) as c_int }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn epoll_ctl(
    _epoll: c_int,
    op: c_int,
    fd: c_int,
    event: *mut epoll_event,
) -> c_int {
    match op {
        libc::EPOLL_CTL_DEL => kernel().deregister(fd),
        _ => kernel().register(fd, unsafe { event.read_unaligned() }.u64),
    }
    0
}

/// It never sleeps. Where it would, the turn of the host ends.
#[unsafe(no_mangle)]
unsafe extern "C" fn epoll_wait(
    _epoll: c_int,
    events: *mut epoll_event,
    capacity: c_int,
    timeout_ms: c_int,
) -> c_int {
    let ready = kernel().take_ready(capacity.try_into().unwrap_or(0));
    for (at, socket) in ready.iter().enumerate() {
        let flags = libc::EPOLLOUT | if socket.is_readable { libc::EPOLLIN } else { 0 };
        unsafe {
            events.add(at).write(epoll_event { events: flags.cast_unsigned(), u64: socket.token })
        };
    }

    if ready.is_empty() && timeout_ms != 0 {
        let timeout = timeout_ms.try_into().ok().map(Duration::from_millis);
        let end_of_turn = kernel().become_idle(timeout);
        end_of_turn.into_iter().for_each(std::task::Waker::wake);
    }
    ready.len() as c_int
}
