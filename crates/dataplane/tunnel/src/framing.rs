//! The framings behind one interface.

use std::ops::Range;
use std::time::Instant;

use anyhow::Result;

use crate::config::{self, Config, Status};
use crate::docker_esp::DockerEsp;
use crate::esp_udp::{EspUdp, Swarm};
use crate::member::noise;
use crate::offload::Offload;
use crate::plain::Plain;
use crate::wire::{Endpoint, Io};

pub enum Framing {
    Plain(Plain),
    EspUdp(EspUdp),
    DockerEsp(DockerEsp),
}

impl Framing {
    /// `former` is the framing before a change of the configuration.
    pub fn new(config: &Config, former: Option<&Self>) -> Result<Self> {
        let is_swarm = config.swarm().is_some();
        let former_esp = former.and_then(|former| match former {
            Self::EspUdp(esp) if esp.swarm().is_some() == is_swarm => Some(esp),
            _ => None,
        });
        let port = config.vxlan_port;
        Ok(match &config.framing {
            config::Framing::Plain(plain) => Self::Plain(Plain::new(plain)),
            config::Framing::Mesh(mesh) => Self::EspUdp(EspUdp::of_swarm(
                &mesh.hosts,
                &mesh.password.secret,
                config.listen.port(),
                port,
                former_esp,
            )?),
            config::Framing::Swarm(swarm) => Self::EspUdp(EspUdp::of_swarm(
                swarm,
                noise::SWARM,
                config.listen.port(),
                port,
                former_esp,
            )?),
            config::Framing::Overlay(overlay) => {
                Self::EspUdp(EspUdp::of_overlay(overlay, port, former_esp)?)
            }
            config::Framing::DockerEsp(esp) => {
                let former = former.and_then(|former| match former {
                    Self::DockerEsp(esp) => Some(esp),
                    _ => None,
                });
                Self::DockerEsp(DockerEsp::new(esp, former)?)
            }
        })
    }

    /// Sends a packet from the TUN device to the host that its destination is behind.
    pub fn send(&self, packet: &mut [u8], offload: &Offload, io: &mut Io) {
        match self {
            Self::Plain(plain) => plain.send(packet, offload, io.out, io.wire),
            Self::EspUdp(esp) => esp.send(packet, offload, io),
            Self::DockerEsp(esp) => esp.send(packet, offload, io.out, io.wire),
        }
    }

    /// Returns the place of the packet that a datagram contains. Bytes before the datagram can be overwritten. `io` sends
    /// answers, and packets for other hosts.
    pub fn receive(
        &self,
        buffer: &mut [u8],
        datagram: Range<usize>,
        from: Endpoint,
        io: &mut Io,
    ) -> Option<Range<usize>> {
        match self {
            Self::Plain(plain) => plain.receive(buffer, datagram),
            Self::EspUdp(esp) => esp.receive(buffer, datagram, from, io),
            Self::DockerEsp(esp) => esp.receive(buffer, datagram),
        }
    }

    pub fn begin_handover(&self, now: Instant) {
        if let Self::EspUdp(esp) = self {
            esp.begin_handover(now);
        }
    }

    pub fn swarm(&self) -> Option<&Swarm> {
        match self {
            Self::EspUdp(esp) => esp.swarm(),
            _ => None,
        }
    }

    /// Must be called about once a second, and ten times as often in a swarm.
    pub fn poll(&self, io: &mut Io) {
        match self {
            Self::Plain(_) => {}
            Self::EspUdp(esp) => esp.poll(io),
            Self::DockerEsp(esp) => esp.poll(),
        }
    }

    pub fn status(&self) -> Status {
        match self {
            Self::Plain(_) => Status::default(),
            Self::EspUdp(esp) => esp.status(),
            Self::DockerEsp(esp) => esp.status(),
        }
    }
}
