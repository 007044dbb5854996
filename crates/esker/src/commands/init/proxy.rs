//! The configuration of a reverse proxy for the relay, as `docs/relay/install.md` shows it (RELAY-73).

use std::net::SocketAddr;

use crate::{commands::admin::reachable, public_url::PublicUrl};

/// A proxy on the relay's machine.
pub(super) struct Proxy<'a> {
    url: &'a PublicUrl,
    /// The address at which the proxy connects to the relay.
    relay: SocketAddr,
    /// The header for the client's address, unless it is `X-Forwarded-For`.
    header: Option<&'a str>,
}

impl<'a> Proxy<'a> {
    /// Returns `None` if clients connect to the relay's own port. `header` is the value of `proxy.header`: the HTTP
    /// header in which the relay expects the client's address.
    pub(super) fn new(url: &'a PublicUrl, listen: SocketAddr, header: &'a str) -> Option<Self> {
        // A name with other characters could be misread in the proxy's configuration, so the default header is used
        // instead.
        let is_plain = header
            .chars()
            .all(|letter| letter.is_ascii_alphanumeric() || letter == '-');
        (!url.is_direct(listen.port())).then(|| Self {
            url,
            relay: reachable(listen),
            header: (is_plain && !header.eq_ignore_ascii_case("x-forwarded-for")).then_some(header),
        })
    }

    /// The block for a Caddyfile.
    pub(super) fn caddy(&self) -> String {
        let scheme = if self.url.is_encrypted { "" } else { "http://" };
        let site = self.url.authority();
        let relay = self.relay;
        let header = self.header.map_or_else(String::new, |header| {
            format!(" {{\n        header_up {header} {{remote_host}}\n    }}")
        });

        format!(
            "\
{scheme}{site} {{
    respond /metrics 404
    reverse_proxy {relay}{header}
}}
"
        )
    }

    /// The `server` block for nginx.
    pub(super) fn nginx(&self) -> String {
        let PublicUrl { host, port, .. } = self.url;
        let relay = self.relay;
        let header = self.header.unwrap_or("X-Forwarded-For");
        let server = if self.url.is_encrypted {
            format!(
                "listen {port} ssl;
    server_name {host};
    ssl_certificate /etc/letsencrypt/live/{host}/fullchain.pem;
    ssl_certificate_key /etc/letsencrypt/live/{host}/privkey.pem;"
            )
        } else {
            format!("listen {port};\n    server_name {host};")
        };

        format!(
            r#"server {{
    {server}

    location = /metrics {{
        return 404;
    }}

    location / {{
        proxy_pass http://{relay};
        proxy_http_version 1.1;
        proxy_set_header Upgrade $http_upgrade;
        proxy_set_header Connection "upgrade";
        proxy_set_header Host $host;
        proxy_set_header {header} $remote_addr;
        proxy_read_timeout 10m;
        client_max_body_size 0;
        proxy_request_buffering off;
        lingering_time 1h;
        lingering_timeout 20s;
    }}
}}
"#
        )
    }
}
