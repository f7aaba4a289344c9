//! Virtual machines on this computer, which must run Linux.
//!
//! Each has a directory with its record, an overlay disk, a seed for cloud-init, and the script that starts it. The location is a
//! bridge of the host, which is also the guests' gateway and name server, as libvirt's `virbr0` is.

use std::{
    env::consts::ARCH,
    fs,
    net::{IpAddr, Ipv4Addr},
    path::{Path, PathBuf},
};

use async_trait::async_trait;
use ipnet::Ipv4Net;
use serde_json::{Value, json};
use tokio::process::Command;

use crate::{
    driver::{Driver, Patience},
    error::{MachineError, Result},
    model::{Hardware, Labels, Machine, Order, Quote, Status},
    program,
};

pub(super) const NAME: &str = "qemu";
const RECORD: &str = "machine.json";
const DISK: &str = "40G";
const PRICE: &str = "free";

pub(super) struct Qemu {
    directory: PathBuf,
}

/// Parses a type such as `2cpu-4gb`.
fn size(kind: &str) -> Result<(u8, u16)> {
    let parts = kind
        .strip_suffix("gb")
        .and_then(|rest| rest.split_once("cpu-"));
    let size = parts.and_then(|(cpus, memory)| cpus.parse().ok().zip(memory.parse().ok()));
    size.filter(|size| matches!(size, (1.., 1..=1024)))
        .ok_or_else(|| MachineError::Refused(format!("there is no type {kind:?}. For --type, write the CPUs and the memory, as in 2cpu-4gb")))
}

/// Returns the host's address on `bridge`, with its subnet.
async fn subnet(bridge: &str) -> Result<Ipv4Net> {
    let is_plain = bridge
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    let shown =
        program::run(Command::new("ip").args(["-json", "-4", "address", "show", "dev", bridge]))
            .await;
    let shown: Value = serde_json::from_str(&shown.unwrap_or_default()).unwrap_or_default();
    let first = &shown[0]["addr_info"][0];
    let net = format!(
        "{}/{}",
        first["local"].as_str().unwrap_or_default(),
        first["prefixlen"]
    );
    net.parse().ok().filter(|_| is_plain).ok_or_else(|| {
        MachineError::Refused(format!(
            "this computer has no bridge {bridge:?} with an IPv4 address. Start libvirt's with \"virsh net-start default\", or name another with --location"
        ))
    })
}

impl Qemu {
    pub(super) fn new(directory: &Path) -> Self {
        Self {
            directory: directory.to_owned(),
        }
    }

    /// Returns the process ID of a guest that runs. Another process may have that of a guest that has ended.
    fn pid(&self, name: &str) -> Option<u32> {
        let pid: u32 = fs::read_to_string(self.directory.join(name).join("pid"))
            .ok()?
            .trim()
            .parse()
            .ok()?;
        let arguments = fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
        arguments
            .contains(&format!("\0shoal-{name}\0"))
            .then_some(pid)
    }

    fn records(&self) -> Result<Vec<Machine>> {
        let mut machines = Vec::new();
        for entry in fs::read_dir(&self.directory)
            .into_iter()
            .flatten()
            .flatten()
        {
            let path = entry.path().join(RECORD);
            if let Ok(text) = fs::read_to_string(&path) {
                let action = format!("read {}", path.display());
                let mut machine: Machine =
                    serde_json::from_str(&text).map_err(MachineError::local(&action))?;
                machine.status = self
                    .pid(&machine.id)
                    .map_or(Status::Off, |_| Status::Running);
                machines.push(machine);
            }
        }
        Ok(machines)
    }

    /// Replaces a file of the guest `name`. Only the user can read it.
    fn write(&self, name: &str, file: &str, text: &str) -> Result {
        let path = self.directory.join(name).join(file);
        let written = || {
            let parent = path.parent().unwrap_or(&path);
            let mut builder = fs::DirBuilder::new();
            // The guest's disk has the cluster's secrets.
            #[cfg(unix)]
            std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
            builder.recursive(true).create(parent)?;
            let temporary = tempfile::NamedTempFile::new_in(parent)?;
            fs::write(&temporary, text)?;
            temporary.as_file().sync_all()?;
            temporary.persist(&path).map(drop).map_err(|own| own.error)
        };
        written().map_err(MachineError::local(&format!("write {}", path.display())))
    }

    /// Writes the record, which reserves an address. It does not yield, so concurrent creations get different ones.
    fn reserve(&self, order: &Order, net: Ipv4Net) -> Result<Ipv4Addr> {
        let taken: Vec<_> = self
            .records()?
            .into_iter()
            .flat_map(|own| own.addresses)
            .collect();
        let mut free = net
            .hosts()
            .rev()
            .filter(|own| *own != net.addr() && !taken.contains(&IpAddr::V4(*own)));
        let address = free
            .next()
            .ok_or_else(|| MachineError::Refused(format!("{} has no free address", net.trunc())))?;
        let machine = Machine {
            id: order.name.clone(),
            name: order.name.clone(),
            status: Status::Off,
            addresses: vec![address.into()],
            hardware: order.hardware.clone(),
            price: PRICE.to_owned(),
            labels: order.labels.clone(),
        };
        self.write(&order.name, RECORD, &json!(machine).to_string())?;
        Ok(address)
    }

    async fn boot(
        &self,
        order: &Order,
        user_data: &str,
        address: Ipv4Addr,
        net: Ipv4Net,
    ) -> Result {
        let (
            name,
            Hardware {
                kind,
                location,
                image,
            },
        ) = (&order.name, &order.hardware);
        let ((cpus, memory), [_, a, b, c]) = (size(kind)?, address.octets());
        let mac = format!("52:54:53:{a:02x}:{b:02x}:{c:02x}");
        let network = json!({"version": 2, "ethernets": {"eth0": {
            "match": {"macaddress": mac},
            "set-name": "eth0",
            "addresses": [format!("{address}/{}", net.prefix_len())],
            "routes": [{"to": "0.0.0.0/0", "via": net.addr()}],
            "nameservers": {"addresses": [net.addr()]},
        }}});
        let script = format!(
            "#!/bin/sh\ncd \"$(dirname \"$0\")\" && exec qemu-system-x86_64 -name shoal-{name} -accel kvm -accel tcg -cpu max -smp {cpus} -m {memory}G \\\n    \
             -drive file=disk.qcow2,format=qcow2,if=virtio -drive file=seed.qcow2,format=qcow2,read-only=on,if=virtio \\\n    \
             -nic bridge,br={location},model=virtio-net-pci,mac={mac} -device virtio-rng-pci \\\n    \
             -display none -serial file:console.log -pidfile pid -daemonize\n"
        );
        self.write(name, "seed/user-data", user_data)?;
        self.write(
            name,
            "seed/meta-data",
            &json!({"instance-id": name, "local-hostname": name}).to_string(),
        )?;
        self.write(name, "seed/network-config", &network.to_string())?;
        self.write(name, "start.sh", &script)?;

        let directory = self.directory.join(name);
        let seed = "driver=vvfat,dir=seed,label=cidata,read-only=on";
        let arguments = ["convert", "--image-opts", seed, "-O", "qcow2", "seed.qcow2"];
        program::run(
            Command::new("qemu-img")
                .args(arguments)
                .current_dir(&directory),
        )
        .await?;

        let described =
            program::run(Command::new("qemu-img").args(["info", "--output=json", image])).await?;
        let described: Value = serde_json::from_str(&described).unwrap_or_default();
        let arguments = [
            "create",
            "-f",
            "qcow2",
            "-F",
            described["format"].as_str().unwrap_or("raw"),
            "-b",
            image,
            "disk.qcow2",
            DISK,
        ];
        program::run(
            Command::new("qemu-img")
                .args(arguments)
                .current_dir(&directory),
        )
        .await?;
        let started = program::run(Command::new("sh").arg(directory.join("start.sh"))).await;
        started.map(drop).map_err(|error| {
            MachineError::Refused(format!("{error}. QEMU must be installed, and /etc/qemu/bridge.conf must have the line \"allow {location}\""))
        })
    }
}

#[async_trait(?Send)]
impl Driver for Qemu {
    fn name(&self) -> &'static str {
        NAME
    }

    async fn list(&self) -> Result<Vec<Machine>> {
        self.records()
    }

    async fn quote(&self, wish: &Hardware) -> Result<Quote> {
        if !cfg!(target_os = "linux") || ARCH != "x86_64" {
            return Err(MachineError::Refused(
                "the provider qemu needs Linux on x86_64".to_owned(),
            ));
        }
        let or = |wished: &str, default: &str| {
            if wished.is_empty() { default } else { wished }.to_owned()
        };
        let (kind, location) = (or(&wish.kind, "2cpu-2gb"), or(&wish.location, "virbr0"));
        let (cpus, memory) = size(&kind)?;
        let image = fs::canonicalize(&wish.image)
            .ok()
            .filter(|path| path.is_file());
        let image = image.and_then(|path| path.into_os_string().into_string().ok()).ok_or_else(|| {
            MachineError::Refused("pass --image with the file of a disk image that has cloud-init, such as debian-13-generic-amd64.qcow2".to_owned())
        })?;
        subnet(&location).await?;
        Ok(Quote {
            hardware: Hardware {
                kind,
                location,
                image,
            },
            description: format!("{cpus} CPUs, {memory} GB of memory, up to {DISK}B of disk"),
            price: PRICE.to_owned(),
        })
    }

    /// Only the host and its other guests can reach the bridge.
    async fn admit(&self, _cluster: &str, _nodes: &[IpAddr]) -> Result {
        Ok(())
    }

    async fn forget(&self, _cluster: &str) -> Result {
        Ok(())
    }

    async fn create(&self, order: &Order, user_data: &str) -> Result {
        let net = subnet(&order.hardware.location).await?;
        let address = self.reserve(order, net)?;
        let booted = self.boot(order, user_data, address, net).await;
        booted.map_err(|error| MachineError::Failed(error.to_string()))
    }

    async fn label(&self, machine: &Machine, labels: &Labels) -> Result {
        let record = Machine {
            labels: labels.clone(),
            ..machine.clone()
        };
        self.write(&machine.id, RECORD, &json!(record).to_string())
    }

    async fn power_off(&self, machine: &Machine) -> Result {
        let Some(pid) = self.pid(&machine.id) else {
            return Ok(());
        };
        program::run(Command::new("kill").arg(pid.to_string())).await?;
        let mut patience = Patience::new(std::time::Duration::from_mins(1));
        while self.pid(&machine.id).is_some() {
            if !patience.pause().await {
                return Err(MachineError::Failed(format!(
                    "the process {pid} of {} does not end",
                    machine.name
                )));
            }
        }
        Ok(())
    }

    async fn delete(&self, machine: &Machine) -> Result {
        // The ID comes from a file, and must not lead out of the directory.
        crate::model::check_name("ID", &machine.id)?;
        self.power_off(machine).await?;
        let directory = self.directory.join(&machine.id);
        fs::remove_dir_all(&directory).map_err(MachineError::local(&format!(
            "remove {}",
            directory.display()
        )))
    }
}
