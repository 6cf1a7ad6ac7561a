//! Recognises a browser's request at the start of a forwarded connection, and decides whether it
//! may reach the job. All other clients and protocols pass unchanged.

use std::net::{IpAddr, SocketAddr};

/// A request whose head is longer is refused.
pub(super) const HEAD_BYTES_MAX: usize = 32 << 10;
/// The longest first message of another protocol that may look like the method of a request.
const TOKEN_BYTES_MAX: usize = 1 << 10;
/// The methods of navigations, forms and preflight requests. A page can use any other method only
/// at its own origin, or after a preflight request.
const CROSS_ORIGIN_METHODS: [&[u8]; 4] = [b"GET ", b"HEAD ", b"POST ", b"OPTIONS "];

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
    if !may_be_request(&text) {
        return Some(Verdict::Carry);
    }

    if let Some((head, _)) = text.split_once("\r\n\r\n") {
        return Some(judge_request(head, entrance));
    }
    // A browser ends its lines with CRLF.
    if text.contains("\n\n") {
        return Some(Verdict::Carry);
    }
    (start.len() >= HEAD_BYTES_MAX)
        .then(|| Verdict::Refuse(format!("its headers exceed {HEAD_BYTES_MAX} bytes")))
}

/// Returns whether `start`, on which [`judge`] could not decide, is short enough to be another
/// protocol's first message. If the client then pauses, it is not a browser, which never pauses so
/// early in a request.
pub(super) fn is_short_token(start: &[u8]) -> bool {
    start.len() <= TOKEN_BYTES_MAX && !start.contains(&b'/')
}

/// Returns whether the job may receive `start`, and answer it, while the client may still continue
/// it to a request. A browser would load such an answer as a page.
pub(super) fn may_precede_verdict(start: &[u8]) -> bool {
    let mut methods = CROSS_ORIGIN_METHODS.iter();
    is_short_token(start) && !methods.any(|method| method.starts_with(start))
}

fn judge_request(head: &str, entrance: Entrance) -> Verdict {
    let (line, headers) = head.split_once('\n').unwrap_or((head, ""));
    let target = line.split([' ', '\r']).nth(1).unwrap_or_default();

    // A page cannot remove `Sec-Fetch-Site`. Older browsers lack it, and are recognised by
    // `User-Agent`.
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

/// Returns whether `text` starts with a request line, or could once more of it has arrived.
fn may_be_request(text: &str) -> bool {
    let after_method = text.trim_start_matches(|letter: char| {
        letter.is_ascii_alphanumeric() || "!#$%&'*+-.^_`|~".contains(letter)
    });
    match after_method.split_once('\n') {
        Some((line, _)) => line.starts_with(" /") && line.ends_with(" HTTP/1.1\r"),
        None => after_method.starts_with(" /") || " /".starts_with(after_method),
    }
}

fn header<'a>(headers: &'a str, wanted: &str) -> Option<&'a str> {
    let mut fields = headers.lines().filter_map(|line| line.split_once(':'));
    let (_, value) = fields.find(|(name, _)| name.eq_ignore_ascii_case(wanted))?;
    Some(value.trim())
}

/// Returns whether a `Host` header names the loopback interface. Any other name could be a DNS
/// rebinding attack.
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
        let method = "A".repeat(HEAD_BYTES_MAX - 1);
        for head in [
            format!("GET /{method}"),
            format!("{method}A"),
            format!("{method} "),
        ] {
            assert_eq!(judge(&head.as_bytes()[..99], shared()), None);
            assert!(!is_short_token(&head.as_bytes()[..=TOKEN_BYTES_MAX]));
            assert!(matches!(
                judge(head.as_bytes(), shared()),
                Some(Verdict::Refuse(_))
            ));
        }
    }

    #[test]
    fn no_start_of_a_navigation_precedes_the_verdict() {
        for request in ["GET / HTTP/1.1", "POST /form HTTP/1.1"] {
            for length in 0..=request.len() {
                assert!(!may_precede_verdict(&request.as_bytes()[..length]));
            }
        }
        assert!(may_precede_verdict(b"1048576") && may_precede_verdict(b"PING"));
    }

    #[test]
    fn other_clients_and_protocols_pass() {
        for start in [
            "{}",
            "PING\r\n",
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
