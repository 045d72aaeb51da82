//! The kernel's statistics of a TCP connection.

use std::{os::fd::AsFd, time::Duration};

/// `struct tcp_info` of `linux/tcp.h`, up to `tcpi_snd_wnd` (Linux 5.4). Fields that an older kernel
/// lacks are 0.
pub type TcpInfo = [u8; 232];

/// Offset of `tcpi_last_data_recv`, in milliseconds.
const LAST_DATA_RECV: usize = 52;

/// The socket option `TCP_INFO`; `None` for other kinds of sockets.
#[cfg(target_os = "linux")]
#[allow(unsafe_code, reason = "no crate has a safe function for this socket option")]
pub fn read(socket: &impl AsFd) -> Option<TcpInfo> {
    let socket = std::os::fd::AsRawFd::as_raw_fd(&socket.as_fd());
    let mut info: TcpInfo = [0; _];
    let mut len = libc::socklen_t::try_from(info.len()).ok()?;
    let into = info.as_mut_ptr().cast();

    // SAFETY: The kernel writes at most `len` bytes to `info`, and their number to `len`. Both live
    // until the call returns.
    let result =
        unsafe { libc::getsockopt(socket, libc::IPPROTO_TCP, libc::TCP_INFO, into, &raw mut len) };
    (result == 0).then_some(info)
}

/// Always `None`, since only Linux has this option.
#[cfg(not(target_os = "linux"))]
pub fn read(_: &impl AsFd) -> Option<TcpInfo> {
    None
}

/// Time since a connection was established or last received data. Acknowledgements are no data.
pub fn since_last_data(info: &TcpInfo) -> Option<Duration> {
    let field = info.get(LAST_DATA_RECV..)?.first_chunk()?;
    Some(Duration::from_millis(u32::from_ne_bytes(*field).into()))
}
