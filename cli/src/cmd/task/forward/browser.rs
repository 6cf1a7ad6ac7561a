//! Recognises a browser's request at the start of a forwarded connection, and decides whether it
//! may reach the job. All other clients and protocols pass unchanged.

use std::net::{IpAddr, SocketAddr};

/// A request whose head is longer is refused.
pub(super) const HEAD_BYTES_MAX: usize = 32 << 10;

/// One of the two kinds of address at which a port is forwarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Entrance {
    /// The task's own address, which is the origin of its pages.
    Own,
    /// `localhost`, whose origins and cookies belong to local programs. Browsers go to `own`.
    Shared { own: SocketAddr },
}

/// What happens to a connection.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Carry,
    /// The browser goes to this URL instead.
    Redirect(String),
    /// The text says why.
    Refuse(String),
}

/// Judges the first bytes that a client has sent. Returns `None` if it needs more of them.
pub(super) fn judge(start: &[u8], entrance: Entrance) -> Option<Verdict> {
    let text = String::from_utf8_lossy(start);
    let (line, rest) = text.split_once('\n').unwrap_or((&text, ""));
    let is_other_protocol = text.contains('\n') && !line.ends_with(" HTTP/1.1\r");
    let Some(target) = request_target(line).filter(|_| !is_other_protocol) else {
        return Some(Verdict::Carry);
    };

    if let Some((headers, _)) = rest.split_once("\r\n\r\n") {
        return Some(judge_request(target, headers, entrance));
    }
    // A browser sends headers, and ends its lines with CRLF.
    if rest.starts_with("\r\n") || rest.contains("\n\n") {
        return Some(Verdict::Carry);
    }
    (start.len() >= HEAD_BYTES_MAX)
        .then(|| Verdict::Refuse(format!("its headers exceed {HEAD_BYTES_MAX} bytes")))
}

fn judge_request(target: &str, headers: &str, entrance: Entrance) -> Verdict {
    // A page cannot remove the first header, and older browsers send only the second.
    let is_browser = header(headers, "sec-fetch-site").is_some()
        || header(headers, "user-agent").is_some_and(|agent| agent.starts_with("Mozilla/"));
    let origin = header(headers, "origin");
    if !is_browser && origin.is_none() {
        return Verdict::Carry;
    }

    let host = header(headers, "host").unwrap_or_default();
    if !is_loopback(host) {
        return Verdict::Refuse(format!("a browser asked for the host {host:?}"));
    }
    if let Some(origin) = origin.filter(|origin| *origin != format!("http://{host}")) {
        return Verdict::Refuse(format!("it comes from a page of {origin:?}"));
    }
    match entrance {
        Entrance::Shared { own } if is_browser => {
            Verdict::Redirect(format!("http://{own}{target}"))
        }
        Entrance::Shared { .. } | Entrance::Own => Verdict::Carry,
    }
}

/// Returns the path and the query of a line that starts like a request.
fn request_target(line: &str) -> Option<&str> {
    let (method, rest) = line.split_once(' ')?;
    let is_request = method.bytes().all(|byte| byte.is_ascii_graphic()) && rest.starts_with('/');
    rest.split([' ', '\r']).next().filter(|_| is_request)
}

fn header<'a>(headers: &'a str, wanted: &str) -> Option<&'a str> {
    let mut fields = headers.lines().filter_map(|line| line.split_once(':'));
    let (_, value) = fields.find(|(name, _)| name.eq_ignore_ascii_case(wanted))?;
    Some(value.trim())
}

/// Returns whether a `Host` cannot be a name that an attacker has bound to this machine.
fn is_loopback(host: &str) -> bool {
    let name = host
        .rsplit_once(':')
        .filter(|(_, port)| !port.ends_with(']'))
        .map_or(host, |(name, _)| name);
    let address = name.trim_matches(['[', ']']).parse::<IpAddr>();
    name == "localhost" || address.is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    const BROWSER: &str = "User-Agent: Mozilla/5.0";

    fn shared() -> Entrance {
        Entrance::Shared {
            own: "127.1.2.3:80".parse().unwrap(),
        }
    }

    fn request(headers: &[&str], entrance: Entrance) -> Verdict {
        let head = format!("GET /lab?a=b HTTP/1.1\r\n{}\r\n\r\n", headers.join("\r\n"));
        judge(head.as_bytes(), entrance).unwrap()
    }

    #[test]
    fn browser_gets_the_jobs_page_only_at_the_tasks_own_address() {
        for sign in [BROWSER, "sec-fetch-site: none"] {
            assert_eq!(
                request(&["Host: localhost:80", sign], shared()),
                Verdict::Redirect("http://127.1.2.3:80/lab?a=b".to_owned())
            );
        }

        let own = ["Host: 127.1.2.3", "Origin: http://127.1.2.3", BROWSER];
        assert_eq!(request(&own, Entrance::Own), Verdict::Carry);
    }

    #[test]
    fn other_sites_are_refused() {
        for headers in [
            ["Host: rebound.example:80", BROWSER],
            ["Host: 127.1.2.3:80", "Origin: http://localhost:80"],
            ["Host: [::1]:80", "Origin: null"],
        ] {
            for entrance in [Entrance::Own, shared()] {
                assert!(matches!(request(&headers, entrance), Verdict::Refuse(_)));
            }
        }
    }

    #[test]
    fn long_head_does_not_evade_the_check() {
        let head = format!("GET /{}", "a".repeat(HEAD_BYTES_MAX));
        assert_eq!(judge(&head.as_bytes()[..99], shared()), None);
        assert!(matches!(
            judge(head.as_bytes(), shared()),
            Some(Verdict::Refuse(_))
        ));
    }

    #[test]
    fn other_clients_and_protocols_pass() {
        for start in [
            "",
            "SSH-2.0-OpenSSH_9.2\r\n",
            "\x16\x03\x01 /",
            "GET /key\r\n",
            "GET / HTTP/1.1\r\n\r\n",
            "GET / HTTP/1.1\r\nHost: a.example\r\nUser-Agent: curl/8\r\n\r\n",
        ] {
            assert_eq!(
                judge(start.as_bytes(), shared()),
                Some(Verdict::Carry),
                "{start}"
            );
        }
    }
}
