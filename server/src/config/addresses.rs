//! The defaults of the addresses that a node listens on and advertises.

use super::{ConfigError, Peers, Settings, invalid};
use engine::ids::NodeId;
use node::host::interfaces;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use wire::text::PORT;

/// The fields of [`Config`](super::Config) with these names.
pub(super) struct Addresses {
    pub listen: SocketAddr,
    pub advertise: Option<String>,
    pub detected: Option<IpAddr>,
}

impl Addresses {
    /// Fills in the defaults of the listen address and of the advertised address of `node`. Adds a
    /// warning if the advertised address had to be detected.
    pub fn resolve(
        settings: &Settings,
        node: NodeId,
        peers: &Peers,
        warnings: &mut Vec<String>,
    ) -> Result<Addresses, ConfigError> {
        // Without an advertised address or peers, the node listens only on loopback.
        let is_standalone = settings.advertise.is_none() && peers.is_empty();
        let own_address = settings.advertise.as_deref().or(peers.address(node));
        let ip = default_ip(own_address, is_standalone);
        let listen = settings.listen.unwrap_or_else(|| SocketAddr::from((ip, PORT)));

        // `advertise` may omit its port. It then gets that of `listen`, unless that is 0 (any
        // port).
        let port = if listen.port() == 0 { PORT } else { listen.port() };
        let advertise =
            settings.advertise.as_ref().map(|text| wire::text::address(text, port)).transpose();
        let advertise =
            advertise.map_err(|why| invalid("advertise", format!("advertise: {why}")))?;

        // A wildcard address cannot be advertised, so detect a real one if no setting names any.
        let needs_detection = is_standalone && listen.ip().is_unspecified();
        let detected = needs_detection.then(|| interfaces::detect(listen.ip()));
        if let Some(ip) = detected {
            warnings.push(format!(
                "listen is {listen}, and neither advertise nor peers is set, so this node advertises the detected address {ip}, and the cluster stores it. If that address is wrong or can change, set --advertise HOST:{port}"
            ));
        }

        Ok(Addresses { listen, advertise, detected })
    }
}

/// Chooses the IP address to listen on when `--listen` is not given. `advertised` is the node's
/// advertised address.
fn default_ip(advertised: Option<&str>, is_local: bool) -> IpAddr {
    match advertised.and_then(|it| wire::text::address(it, PORT).ok()?.parse().ok()) {
        Some(SocketAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
        _ if is_local => Ipv4Addr::LOCALHOST.into(),
        _ => Ipv4Addr::UNSPECIFIED.into(),
    }
}
