//! The machines of a run: network namespaces around one router, which drops packets on request.
//! The router has no other link, so no packet leaves the lab.

use nix::sched::{CloneFlags, setns, unshare};
use std::{fs::File, net::Ipv4Addr, os::fd::AsRawFd, process::Command, sync::Arc, thread};

/// Runs a shell script in the calling thread's namespace, and returns its output.
fn shell(script: &str) -> Result<String, String> {
    let script = format!("PATH=$PATH:/usr/sbin:/sbin; {script}");
    let output = Command::new("sh").args(["-ec", &script]).output().unwrap();
    if !output.status.success() {
        return Err(format!("{script}: {}", String::from_utf8_lossy(&output.stderr)));
    }
    Ok(String::from_utf8(output.stdout).unwrap())
}

/// The public address of a machine. Each is in a /16 of its own, as limits by network expect.
pub(crate) fn address_of(machine: usize) -> Ipv4Addr {
    Ipv4Addr::new(11, machine.try_into().unwrap(), 0, 2)
}

/// A network namespace.
#[derive(Clone)]
pub(crate) struct Namespace(Arc<File>);

impl Namespace {
    /// Moves the calling thread into a new namespace.
    fn create() -> Self {
        unshare(CloneFlags::CLONE_NEWNET).expect("the right to create network namespaces");
        Self(Arc::new(File::open("/proc/thread-self/ns/net").unwrap()))
    }

    /// Moves the calling thread into this namespace, with the threads that it starts later.
    pub(crate) fn enter(&self) {
        setns(&*self.0, CloneFlags::CLONE_NEWNET).unwrap();
    }

    fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd())
    }
}

/// The router. Only the thread that has created it may use it.
pub(crate) struct Router(Namespace);

impl Router {
    /// Moves the calling thread into the namespace of a new router.
    pub(crate) fn create() -> Self {
        let namespace = Namespace::create();
        shell(
            "echo 1 >/proc/sys/net/ipv4/ip_forward
             nft 'add table lab; add chain lab faults { type filter hook forward priority 0; }'",
        )
        .unwrap();
        Self(namespace)
    }

    /// Connects a new machine. Behind a NAT, it gets only replies to its own packets.
    pub(crate) fn add_machine(&self, machine: usize, has_nat: bool) -> Namespace {
        let public = address_of(machine);
        let network = format!("{}.{machine}.0", if has_nat { 10 } else { 11 });
        let mut script = format!(
            "ip link add eth0 type veth peer name m{machine} netns {}
             ip address add {network}.2/24 dev eth0
             ip link set lo up
             ip link set eth0 up
             ip route add default via {network}.1\n",
            self.0.path()
        );
        if has_nat {
            script += &format!(
                "nft 'add table lab
                      add chain lab out {{ type nat hook postrouting priority 100; }}
                      add rule lab out oifname eth0 snat to {public}'"
            );
        }

        let create = move || {
            let namespace = Namespace::create();
            shell(&script).unwrap();
            namespace
        };
        let namespace = thread::spawn(create).join().unwrap();

        shell(&format!(
            "ip address add {network}.1/24 dev m{machine}
             ip link set m{machine} up
             ip route add {public} via {network}.2"
        ))
        .unwrap();
        namespace
    }

    /// Drops all packets between these machines and the others.
    pub(crate) fn split(&self, side: &[usize]) {
        let names: Vec<String> = side.iter().map(|machine| format!("m{machine}")).collect();
        let side = format!("{{ {} }}", names.join(", "));
        self.drop_packets(&format!("iifname {side} oifname != {side}"));
        self.drop_packets(&format!("iifname != {side} oifname {side}"));
    }

    /// Drops a random part of all packets.
    pub(crate) fn lose(&self, percent: u32) {
        self.drop_packets(&format!("numgen random mod 100 < {percent}"));
    }

    fn drop_packets(&self, condition: &str) {
        shell(&format!("nft 'add rule lab faults {condition} counter drop'")).unwrap();
    }

    /// Forwards all packets again. Returns the number of those that were dropped.
    pub(crate) fn repair(&self) -> u64 {
        let rules = shell("nft list chain lab faults; nft flush chain lab faults").unwrap();
        let counters = rules.split("packets ").skip(1);
        counters.map(|rest| rest.split(' ').next().unwrap().parse::<u64>().unwrap()).sum()
    }
}
