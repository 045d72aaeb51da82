//! The machines of a run: network namespaces around one router, which drops packets on request.
//! The router has no other link, so no packet leaves the lab.

use nix::sched::{CloneFlags, setns, unshare};
use nsn_p2p::Multiaddr;
use nsn_testnet::faults::Lab;
use std::{
    any::Any, fs::File, net::Ipv4Addr, os::fd::AsRawFd, process::Command, sync::Arc, thread,
};
use tokio::{runtime, sync::oneshot};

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
fn address_of(machine: usize) -> Ipv4Addr {
    Ipv4Addr::new(11, machine.try_into().unwrap(), 0, 2)
}

/// A network namespace.
#[derive(Clone)]
struct Namespace(Arc<File>);

impl Namespace {
    /// Moves the calling thread into a new namespace.
    fn create() -> Self {
        unshare(CloneFlags::CLONE_NEWNET).expect("the right to create network namespaces");
        Self(Arc::new(File::open("/proc/thread-self/ns/net").unwrap()))
    }

    /// Moves the calling thread into this namespace, with the threads that it starts later.
    fn enter(&self) {
        setns(&*self.0, CloneFlags::CLONE_NEWNET).unwrap();
    }

    fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd())
    }
}

/// The thread of a running machine. It ends when this is dropped.
struct Power(Option<(oneshot::Sender<()>, thread::JoinHandle<()>)>);

impl Drop for Power {
    fn drop(&mut self) {
        if let Some((switch, thread)) = self.0.take() {
            drop(switch);
            thread.join().unwrap();
        }
    }
}

/// The router. Only the thread that has created it may use it.
pub(crate) struct Router {
    namespace: Namespace,
    machines: Vec<Namespace>,
}

impl Router {
    /// Moves the calling thread into the namespace of a new router.
    pub(crate) fn create() -> Self {
        let namespace = Namespace::create();
        shell(
            "echo 1 >/proc/sys/net/ipv4/ip_forward
             nft 'add table lab; add chain lab faults { type filter hook forward priority 0; }'",
        )
        .unwrap();
        Self { namespace, machines: Vec::new() }
    }

    fn drop_packets(&self, condition: &str) {
        shell(&format!("nft 'add rule lab faults {condition} counter drop'")).unwrap();
    }
}

impl Lab for Router {
    fn add_machine(&mut self, has_nat: bool) {
        let machine = self.machines.len();
        let public = address_of(machine);
        let network = format!("{}.{machine}.0", if has_nat { 10 } else { 11 });
        let mut script = format!(
            "ip link add eth0 type veth peer name m{machine} netns {}
             ip address add {network}.2/24 dev eth0
             ip link set lo up
             ip link set eth0 up
             ip route add default via {network}.1\n",
            self.namespace.path()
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
        self.machines.push(namespace);
    }

    fn address(&self, machine: usize) -> Multiaddr {
        format!("/ip4/{}/udp/9000/quic-v1", address_of(machine)).parse().unwrap()
    }

    fn switch_on(&self, machine: usize, start: &mut dyn FnMut()) -> Box<dyn Any> {
        let runtime = runtime::Builder::new_current_thread().enable_all().build().unwrap();
        // The tasks do nothing until the thread below runs them.
        let context = runtime.enter();
        start();
        drop(context);

        let (switch, switched_off) = oneshot::channel();
        let namespace = self.machines[machine].clone();
        let thread = thread::spawn(move || {
            namespace.enter();
            let _ = runtime.block_on(switched_off);
        });
        Box::new(Power(Some((switch, thread))))
    }

    fn split(&mut self, side: &[usize]) {
        let names: Vec<String> = side.iter().map(|machine| format!("m{machine}")).collect();
        let side = format!("{{ {} }}", names.join(", "));
        self.drop_packets(&format!("iifname {side} oifname != {side}"));
        self.drop_packets(&format!("iifname != {side} oifname {side}"));
    }

    fn lose(&mut self, percent: u32) {
        self.drop_packets(&format!("numgen random mod 100 < {percent}"));
    }

    fn repair(&mut self) -> u64 {
        let rules = shell("nft list chain lab faults; nft flush chain lab faults").unwrap();
        let counters = rules.split("packets ").skip(1);
        counters.map(|rest| rest.split(' ').next().unwrap().parse::<u64>().unwrap()).sum()
    }
}
