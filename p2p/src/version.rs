//! Software versions, and which of them work together.
//!
//! A node announces its [`Version`] in the identify protocol, and again at the start of each lane
//! stream and tunnel, because the guests of a private mesh get no identify. The text of that
//! announcement must never change; a later release may append words to it, up to 255 bytes in all.
//!
//! The announcement on a stream applies to its lane. Unless the lane is [`Lane::stable`], it names
//! the node's own minor release as the oldest. So an opener of any release finds out by itself that
//! the lane is closed to it, before it has sent anything.

use std::fmt;

use crate::lane::Lane;

/// The oldest release with which this one works on the stable lanes and in gossip. It must not be
/// later than the previous minor release.
const OLDEST_PEER: Release = Release([0, 1, 0]);

/// A release number: major, minor and patch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Release(pub [u16; 3]);

/// A node's release, and the oldest release that it is compatible with. A peer's version is
/// self-reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version {
    pub release: Release,
    pub oldest_peer: Release,
}

/// Two nodes whose versions are too far apart. The message has the form `problem; advice`. It
/// starts with a verb, so the caller must put the peer's name before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Incompatible {
    pub own: Version,
    pub peer: Version,
}

impl Release {
    /// Returns the first release with the same major and minor numbers.
    pub const fn first_of_minor(self) -> Self {
        let [major, minor, _] = self.0;
        Self([major, minor, 0])
    }

    fn parse(text: &str) -> Option<Self> {
        let numbers: Vec<u16> = text
            .splitn(3, '.')
            .map(|number| number.parse().ok())
            .collect::<Option<_>>()?;
        Some(Self(numbers.try_into().ok()?))
    }
}

impl Version {
    /// The version of this build.
    pub const OWN: Self = Self {
        release: Release([
            number(env!("CARGO_PKG_VERSION_MAJOR")),
            number(env!("CARGO_PKG_VERSION_MINOR")),
            number(env!("CARGO_PKG_VERSION_PATCH")),
        ]),
        oldest_peer: OLDEST_PEER,
    };

    /// Checks that a node of this version works with `peer`. Both sides reach the same result.
    ///
    /// # Errors
    /// Fails if one of them is older than the other allows.
    pub fn check(self, peer: Self) -> Result<(), Incompatible> {
        let works = peer.release >= self.oldest_peer && self.release >= peer.oldest_peer;
        if works {
            Ok(())
        } else {
            Err(Incompatible { own: self, peer })
        }
    }

    /// Returns the version that applies on a lane.
    #[must_use]
    pub const fn on(self, lane: Lane) -> Self {
        if lane.is_stable() {
            return self;
        }
        Self {
            release: self.release,
            oldest_peer: self.release.first_of_minor(),
        }
    }

    pub(crate) fn announcement(self) -> String {
        format!("mesh30k/{} oldest/{}", self.release, self.oldest_peer)
    }

    /// Returns `None` if the text is not an announcement.
    pub(crate) fn parse(announcement: &str) -> Option<Self> {
        let mut words = announcement.split(' ');
        let release = Release::parse(words.next()?.strip_prefix("mesh30k/")?)?;
        let oldest_peer = Release::parse(words.next()?.strip_prefix("oldest/")?)?;
        Some(Self {
            release,
            oldest_peer,
        })
    }
}

#[allow(clippy::panic, reason = "it runs at compile time")]
const fn number(text: &str) -> u16 {
    match u16::from_str_radix(text, 10) {
        Ok(number) => number,
        Err(_) => panic!("each part of the package version must be below 65536"),
    }
}

impl Incompatible {
    /// Returns whether the peer needs the update, rather than this node.
    pub fn is_peer_outdated(&self) -> bool {
        self.peer.release < self.own.oldest_peer
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [major, minor, patch] = self.0;
        write!(f, "{major}.{minor}.{patch}")
    }
}

impl fmt::Display for Incompatible {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let own = self.own.release;
        let peer = self.peer.release;
        if self.is_peer_outdated() {
            let needed = self.own.oldest_peer;
            write!(
                f,
                "runs mesh30k {peer}, but this machine's {own} needs {needed} or later; update \
                 that machine"
            )
        } else {
            let needed = self.peer.oldest_peer;
            write!(
                f,
                "runs mesh30k {peer}, which needs {needed} or later, but this machine has {own}; \
                 update this machine"
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn announcement_of_the_first_release_is_stable() {
        let first = Version {
            release: Release([0, 1, 0]),
            oldest_peer: Release([0, 1, 0]),
        };
        assert_eq!(first.announcement(), "mesh30k/0.1.0 oldest/0.1.0");
        assert_eq!(
            Version::parse("mesh30k/0.1.0 oldest/0.1.0 later/words"),
            Some(first)
        );
        for other in [
            "",
            "rust-libp2p/0.48.0",
            "mesh30k/0.1.0",
            "mesh30k/0.1 oldest/0.1",
            "mesh30k/1.1.1.1 oldest/0.1.0",
        ] {
            assert_eq!(Version::parse(other), None, "{other}");
        }
    }

    #[test]
    fn this_release_works_with_the_previous_minor_release() {
        let Release([major, minor, _]) = Version::OWN.release;
        let previous = Release([major, minor.saturating_sub(1), 0]).max(Release([0, 1, 0]));
        assert_eq!(
            Version::OWN.check(Version {
                release: previous,
                oldest_peer: previous
            }),
            Ok(())
        );
    }

    #[test]
    fn only_a_stable_lane_works_between_minor_releases() {
        let version = |minor, patch| Version {
            release: Release([0, minor, patch]),
            oldest_peer: Release([0, minor - 1, 0]),
        };
        let work = Lane::new("work");
        let check = |lane, own: Version, peer: Version| own.on(lane).check(peer.on(lane));

        assert_eq!(check(work.stable(), version(3, 0), version(2, 5)), Ok(()));
        assert_eq!(check(work, version(3, 4), version(3, 0)), Ok(()));
        assert_eq!(check(work, version(3, 0), version(3, 4)), Ok(()));
        let by_newer = check(work, version(3, 0), version(2, 5)).unwrap_err();
        let by_older = check(work, version(2, 5), version(3, 0)).unwrap_err();
        assert!(by_newer.is_peer_outdated() && !by_older.is_peer_outdated());
    }

    #[test]
    fn each_side_is_told_which_machine_to_update() {
        let old = Version {
            release: Release([0, 1, 2]),
            oldest_peer: Release([0, 1, 0]),
        };
        let new = Version {
            release: Release([0, 10, 0]),
            oldest_peer: Release([0, 9, 0]),
        };
        assert_eq!(
            new.check(old).unwrap_err().to_string(),
            "runs mesh30k 0.1.2, but this machine's 0.10.0 needs 0.9.0 or later; update that \
             machine"
        );
        assert_eq!(
            old.check(new).unwrap_err().to_string(),
            "runs mesh30k 0.10.0, which needs 0.9.0 or later, but this machine has 0.1.2; update \
             this machine"
        );
    }
}
