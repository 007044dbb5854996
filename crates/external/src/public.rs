//! Tells the addresses of the public internet from those of this machine and its networks (RELAY-249).

use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    pin::Pin,
    task::{Context, Poll},
    vec,
};

use hyper_util::client::legacy::connect::dns::Name;
use tower_service::Service;

pub(crate) const REFUSAL: &str = "its address is not public";

/// Returns `true` if a URL's host is an address outside the public internet, or a name that only a local network has.
pub fn is_private_host(host: &str) -> bool {
    let host = host
        .trim_matches(['[', ']'])
        .trim_end_matches('.')
        .to_ascii_lowercase();
    if let Ok(address) = host.parse() {
        return !is_public(address);
    }
    host.rsplit_once('.')
        .is_none_or(|(_, top)| matches!(top, "localhost" | "local" | "internal" | "lan" | "arpa"))
}

fn is_public(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(address) => {
            // This network, carrier-grade NAT, protocol assignments, benchmarks, and multicast with all that follows it.
            let is_reserved = matches!(
                address.octets(),
                [0 | 224.., ..] | [100, 64..128, ..] | [192, 0, 0, _] | [198, 18 | 19, ..]
            );
            !(is_reserved || address.is_loopback() || address.is_private() || address.is_link_local())
        }
        IpAddr::V6(address) => match address.segments() {
            // NAT64 and 6to4 lead to an IPv4 address.
            [0x64, 0xff9b, 0, 0, 0, 0, high, low] | [0x2002, high, low, ..] => {
                is_public(Ipv4Addr::from(u32::from(high) << 16 | u32::from(low)).into())
            }
            [first, ..] => (0x2000..0x4000).contains(&first),
        },
    }
}

/// The system's resolver. The connection uses the addresses that were checked here, so a name cannot change in between.
#[derive(Clone, Copy)]
pub(crate) struct Resolver {
    pub(crate) is_only_public: bool,
}

impl Service<Name> for Resolver {
    type Response = vec::IntoIter<SocketAddr>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        let is_only_public = self.is_only_public;
        Box::pin(async move {
            let addresses: Vec<_> = tokio::net::lookup_host((name.as_str(), 0)).await?.collect();
            if is_only_public && !addresses.iter().all(|address| is_public(address.ip())) {
                return Err(io::Error::other(REFUSAL));
            }
            Ok(addresses.into_iter())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Connector;

    #[test]
    fn relay_249_only_the_public_internet_is_public() {
        let private = "127.0.0.1 0.0.0.0 10.1.2.3 172.16.0.1 192.168.1.1 169.254.1.1 100.64.0.1 224.0.0.1 255.255.255.255 \
            [::1] [::] [::ffff:10.0.0.1] [fd00::1] [fe80::1] [64:ff9b::a00:1] [2002:7f00:1::] \
            100.127.255.255 192.0.0.8 198.18.0.1 198.19.0.1 240.0.0.1 [1fff::1] [4000::1] a.lan home.arpa \
            localhost LOCALHOST. a.localhost printer nas.local db.internal";
        for host in private.split(' ') {
            assert!(is_private_host(host), "{host}");
        }
        let public = "203.0.113.7 100.128.0.1 [2001:db8::1] [64:ff9b::cb00:7107] relay.example a.onion \
            100.63.255.255 192.0.2.1 198.20.0.1 223.255.255.1 [2002:cb00:7107::] [3fff::1] [::ffff:203.0.113.7]";
        for host in public.split(' ') {
            assert!(!is_private_host(host), "{host}");
        }
    }

    #[tokio::test]
    async fn relay_249_a_private_address_is_refused_however_it_is_named() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("ws://{}", listener.local_addr().unwrap());
        assert!(Connector::default().connect(&url).await.is_ok());
        let refused = Connector::default().only_public().connect(&url).await;
        assert_eq!(refused.err().unwrap().to_string(), REFUSAL);

        for is_only_public in [false, true] {
            let resolved = Resolver { is_only_public }
                .call("localhost".parse().unwrap())
                .await;
            assert_eq!(resolved.is_err(), is_only_public);
        }
    }
}
