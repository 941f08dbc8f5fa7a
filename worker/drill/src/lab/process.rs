//! The lab's process: a bridge for each network, a TAP device for each card, a DHCP server, and the checks that need the network.
//!
//! ◆ Hooks of drills run only here, so Sunday's drill cannot change the real DNS. The network namespace has no link to the outside, and an
//! empty `/run` hides the sockets of the host's services. This is the first process of its PID namespace, so all others end with it.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::net::Ipv4Addr;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt as _, select_ok};
use serde_json::json;
use tokio::io::BufReader;
use tokio::net::{TcpStream, UnixStream};
use tokio::process::Child;
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;
use tresor_proto::drill::Check;
use tresor_proto::v1::{LabAddress, LabCheck, LabFrame, LabJoin, LabMessage, lab_message::Body};
use tresor_worker_disk::qemu::tool;
use tresor_worker_hypervisor::live::addresses::is_mac;
use tresor_worker_hypervisor::live::hooks;

use super::addressing::{self, Address, Card};
use super::tap::Tap;
use super::{PACKET_MAX, QUEUE, message, read_message, reply, write_all, write_message};

const UNSHARE: &str = "--user --map-root-user --net --mount --ipc --pid --fork --kill-child";
const DNSMASQ: &str = "--no-daemon --conf-file=/dev/null --port=0 --leasefile-ro --dhcp-authoritative --no-ping";
const TOOL_MAX: Duration = Duration::from_secs(60);
/// The limit of one try of a hook.
const HOOK_MAX: Duration = Duration::from_secs(120);
/// The limit of one try of a port. It ends just after the first retransmission.
const CONNECT_MAX: Duration = Duration::from_millis(1200);

/// Runs a lab on `stream`, which is also standard input. Outside the lab's namespaces, this first executes `command` again inside them.
pub async fn run(mut stream: UnixStream, command: &[OsString]) {
    if let Err(why) = isolate(command).await {
        if let Ok(first) = read_message(&mut stream).await {
            let _ = write_message(
                &mut stream,
                &message(first.member, reply(Err(format!("could not isolate the lab: {why}")))),
            )
            .await;
        }
        return;
    }
    let ((reader, writer), (to_hub, queue)) = (stream.into_split(), mpsc::channel(QUEUE));
    tokio::spawn(write_all(writer, queue));
    let mut lab = Lab {
        to_hub,
        guests: BTreeMap::new(),
        networks: Vec::new(),
        taps: 0,
        own: BTreeSet::new(),
        dhcp: None,
    };
    let mut reader = BufReader::new(reader);
    while let Ok(LabMessage { member, body }) = read_message(&mut reader).await {
        let result = match body {
            Some(Body::Join(join)) => lab.join(member, join).await.map(|()| async { Ok(None) }.boxed()),
            Some(Body::Check(check)) => lab.check(member, check).await,
            Some(Body::Frame(frame)) => {
                lab.receive(member, &frame).await;
                continue;
            }
            _ => {
                lab.guests.remove(&member);
                continue;
            }
        };
        // A check needs frames, so it runs beside this loop.
        let to_hub = lab.to_hub.clone();
        tokio::spawn(async move { to_hub.send(message(member, reply(async { result?.await }.await))).await });
    }
}

async fn isolate(command: &[OsString]) -> Result<(), String> {
    if std::process::id() != 1 {
        // After the exec, nobody could report why `unshare` failed.
        shell(&format!("unshare {UNSHARE} true"))
            .await
            .map_err(|why| format!("it needs user namespaces, and under systemd tresor-lab.socket: {why}"))?;
        return Err(std::process::Command::new("unshare")
            .args(UNSHARE.split(' '))
            .args(command)
            .exec()
            .to_string());
    }
    // ◆ Look before changing anything. In a new network namespace even the loopback device is down.
    if !shell("ip -o link show up").await?.is_empty() {
        return Err(String::from("its network namespace is in use"));
    }
    // Forwarding connects only the lab's own networks. A host may forbid the setting, which leaves them apart.
    shell("mount -n -t tmpfs -o size=64m lab /run; ip link set lo up; echo 1 >/proc/sys/net/ipv4/ip_forward || true")
        .await
        .map(drop)
}

/// Runs commands of this module, in which only numbers vary. Returns their output.
async fn shell(script: &str) -> Result<Vec<u8>, String> {
    let mut command = hooks::command(Path::new("/bin/sh"));
    command.args(["-ec", script]);
    match tool::finish(command, TOOL_MAX)
        .await
        .map_err(|error| error.to_string())?
    {
        Some(output) if output.is_success => Ok(output.said),
        Some(output) => Err(output.complaint()),
        None => Err(format!("`{script}` hangs")),
    }
}

struct Port {
    card: Card,
    tap: Arc<Tap>,
    _reading: AbortOnDropHandle<()>,
}

struct Guest {
    item: String,
    ports: Vec<Port>,
}

impl Guest {
    fn addresses(&self) -> Vec<Ipv4Addr> {
        self.ports.iter().flat_map(|port| port.card.candidates()).collect()
    }
}

struct Lab {
    to_hub: mpsc::Sender<LabMessage>,
    guests: BTreeMap<u32, Guest>,
    /// A network's position is the number of its bridge.
    networks: Vec<String>,
    taps: u32,
    /// The lab's addresses.
    own: BTreeSet<String>,
    dhcp: Option<Child>,
}

/// One try of a check. It gives the guest's failure, if any.
type Try = BoxFuture<'static, Result<Option<String>, String>>;

fn addresses_of(all: &[LabAddress], mac: &str) -> Vec<Address> {
    all.iter()
        .filter(|found| found.mac == mac)
        .map(|found| Address {
            ip: found.ip.into(),
            prefix: found.prefix,
        })
        .collect()
}

impl Lab {
    fn cards(&self) -> Vec<&Card> {
        self.guests
            .values()
            .flat_map(|guest| &guest.ports)
            .map(|port| &port.card)
            .collect()
    }

    async fn join(&mut self, member: u32, join: LabJoin) -> Result<(), String> {
        let mut ports = Vec::new();
        for (number, card) in (0..).zip(join.cards) {
            if !is_mac(&card.mac) {
                return Err(format!("{:?} is no MAC address", card.mac));
            }
            let bridge = self.bridge(card.network).await?;
            self.taps += 1;
            let name = format!("tap{}", self.taps);
            let tap =
                Arc::new(Tap::create(&name).map_err(|error| format!("the lab cannot use /dev/net/tun: {error}"))?);
            shell(&format!("ip link set {name} mtu 9216 master br{bridge} up")).await?;
            let reading = tokio::spawn(send_frames(Arc::clone(&tap), (member, number), self.to_hub.clone()));
            let old = addresses_of(&join.addresses, &card.mac);
            let mut card = Card::new(card.mac, (bridge, self.taps), old);
            card.gateways = join.gateways.iter().filter_map(|text| Address::parse(text)).collect();
            ports.push(Port {
                card,
                tap,
                _reading: AbortOnDropHandle::new(reading),
            });
        }
        // ◆ A check must never pass because another guest answers at the same address.
        let guest = Guest { item: join.item, ports };
        let shares = |other: &&Guest| other.addresses().iter().any(|ip| guest.addresses().contains(ip));
        if let Some(other) = self.guests.values().find(shares) {
            return Err(format!("{} already has the same address in this lab", other.item));
        }
        self.guests.insert(member, guest);
        self.configure().await?;
        self.restart_dhcp().await
    }

    async fn bridge(&mut self, network: String) -> Result<u32, String> {
        let number = self.networks.iter().take_while(|known| **known != network).count();
        if number == self.networks.len() {
            // With a MAC address of its own, a bridge stays the same neighbour when cards come and go.
            shell(&format!(
                "ip link add br{number} address 02:74:72:00:00:{number:02x} up type bridge"
            ))
            .await?;
            self.networks.push(network);
        }
        Ok(number as u32)
    }

    /// Gives the lab an address beside each guest.
    async fn configure(&mut self) -> Result<(), String> {
        let (own, routes) = addressing::plan(&self.cards());
        let old = self
            .own
            .difference(&own)
            .map(|address| format!("ip address delete {address} || true\n"));
        let new = own.iter().map(|address| format!("ip address replace {address}\n"));
        let script: String = old
            .chain(new)
            .chain(routes.iter().map(|route| format!("ip route replace {route}\n")))
            .collect();
        self.own = own;
        shell(&script).await.map(drop)
    }

    async fn restart_dhcp(&mut self) -> Result<(), String> {
        if let Some(mut old) = self.dhcp.take() {
            let _ = old.kill().await;
        }
        let options: BTreeSet<String> = self.cards().into_iter().flat_map(Card::dhcp_options).collect();
        if !options.is_empty() {
            let mut command = hooks::command(Path::new("dnsmasq"));
            command
                .args(DNSMASQ.split(' '))
                .args(options)
                .stdin(Stdio::null())
                .stderr(Stdio::null());
            self.dhcp = Some(
                command
                    .spawn()
                    .map_err(|error| format!("the lab needs dnsmasq: {error}"))?,
            );
        }
        Ok(())
    }

    async fn receive(&mut self, member: u32, frame: &LabFrame) {
        let Some(port) = self
            .guests
            .get_mut(&member)
            .and_then(|guest| guest.ports.get_mut(frame.card as usize))
        else {
            return;
        };
        let tap = Arc::clone(&port.tap);
        if addressing::arp_sender(&frame.data).is_some_and(|address| port.card.learn(address))
            && let Err(why) = self.configure().await
        {
            tracing::warn!(why, "could not give the lab an address");
        }
        tap.write(&frame.data);
    }

    async fn check(&mut self, member: u32, request: LabCheck) -> Result<Try, String> {
        if let Some(Ok(Some(status))) = self.dhcp.as_mut().map(Child::try_wait) {
            return Err(format!("the lab's DHCP server has ended with {status}"));
        }
        let check = request.check.parse()?;
        // ◆ Addresses may show only after the join, and a check may name that of another guest.
        let others = self.guests.iter().filter(|(other, _)| **other != member);
        let foreign: Vec<Ipv4Addr> = others.flat_map(|(_, other)| other.addresses()).collect();
        let shared = |ip| format!("{ip} belongs to another VM of the lab");
        if let Check::Port(Some(ip), _) = check
            && foreign.contains(&ip)
        {
            return Err(shared(ip));
        }
        let guest = self.guests.get_mut(&member).ok_or("the VM has not joined the lab")?;
        let mut has_news = false;
        for port in &mut guest.ports {
            for address in addresses_of(&request.addresses, &port.card.mac) {
                has_news |= port.card.learn(address);
            }
        }
        if let Check::Port(Some(ip), _) = check
            && !guest.addresses().contains(&ip)
            && let Some(first) = guest.ports.first_mut()
        {
            has_news |= first.card.learn(Address { ip, prefix: 0 });
        }
        let (item, mut addresses) = (guest.item.clone(), guest.addresses());
        if let Some(ip) = addresses.iter().find(|ip| foreign.contains(ip)) {
            return Err(shared(*ip));
        }
        let is_guess = !guest.ports.iter().any(|port| port.card.has_address());
        if has_news {
            self.configure().await?;
        }
        match check {
            Check::Port(named, port) => {
                addresses.retain(|ip| named.is_none_or(|named| named == *ip));
                Ok(connect(addresses, port.get(), is_guess).boxed())
            }
            Check::Hook(name) => Ok(self.hook(name, &request.program, &item, addresses.first())),
            Check::Agent => Err(String::from("the lab does not check guest agents")),
        }
    }

    fn hook(&self, name: String, program: &str, item: &str, address: Option<&Ipv4Addr>) -> Try {
        let machine = |guest: &Guest| {
            let old: Vec<_> = guest
                .ports
                .iter()
                .flat_map(|port| &port.card.old)
                .map(|old| old.ip)
                .collect();
            json!({ "item": guest.item, "old_addresses": old, "addresses": guest.addresses() })
        };
        let machines: serde_json::Value = self.guests.values().map(machine).collect();
        let mut command = hooks::command(Path::new(program));
        command
            .args(["drill", item])
            .env("TMPDIR", "/run")
            .env("TRESOR_MACHINES", machines.to_string());
        command.env("TRESOR_ADDRESS", address.map(Ipv4Addr::to_string).unwrap_or_default());
        Box::pin(async move {
            match hooks::finish(command, HOOK_MAX).await {
                Ok(Some(output)) if output.is_success => Ok(None),
                Ok(Some(output)) => Ok(Some(format!("hook {name} fails: {}", output.complaint()))),
                Ok(None) => Ok(Some(format!("hook {name} takes longer than {} s", HOOK_MAX.as_secs()))),
                Err(error) => Err(format!("could not start hook {name}: {error}")),
            }
        })
    }
}

async fn send_frames(tap: Arc<Tap>, (member, card): (u32, u32), to_hub: mpsc::Sender<LabMessage>) {
    let mut frame = vec![0; PACKET_MAX];
    while let Ok(length) = tap.read(&mut frame).await {
        let data = frame[..length].to_vec().into();
        let _ = to_hub.send(message(member, Body::Frame(LabFrame { card, data }))).await;
    }
}

async fn connect(addresses: Vec<Ipv4Addr>, port: u16, is_guess: bool) -> Result<Option<String>, String> {
    if addresses.is_empty() {
        return Err(format!("the VM has no network card that leads to port {port}"));
    }
    let tries = select_ok(addresses.iter().map(|ip| TcpStream::connect((*ip, port)).boxed()));
    let what = match tokio::time::timeout(CONNECT_MAX, tries).await {
        Ok(Ok(_)) => return Ok(None),
        Ok(Err(error)) if error.kind() == std::io::ErrorKind::ConnectionRefused => "refuses connections",
        _ if is_guess => {
            return Ok(Some(format!(
                "the guest has shown no IP address; if it has a static one, check port:ADDRESS:{port}"
            )));
        }
        _ => "does not answer",
    };
    let addresses: Vec<String> = addresses.iter().map(Ipv4Addr::to_string).collect();
    Ok(Some(format!("port {port} of {} {what}", addresses.join(", "))))
}
