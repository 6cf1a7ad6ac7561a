//! Detection of network file systems.

use std::io;
use std::path::Path;

use crate::procfs;

/// The types of network and cluster file systems, without the prefix `fuse.`.
const NETWORK_TYPES: &str = "9p afs beegfs ceph ceph-fuse cifs gcsfuse gfs2 glusterfs gpfs juicefs \
    lustre nfs nfs4 ocfs2 panfs pvfs2 rclone s3fs smb3 sshfs wekafs";

/// Returns the type of the network file system that holds `path`, or `None` for a local one. The
/// path need not exist.
///
/// # Errors
/// The mount table cannot be read, or the system is unsupported.
pub fn network_file_system(path: &Path) -> io::Result<Option<&'static str>> {
    let path = std::path::absolute(path)?;
    let existing = path
        .ancestors()
        .find(|dir| dir.exists())
        .unwrap_or(&path)
        .canonicalize()?;
    procfs::read("self/mounts", |mounts| {
        Some(network_type_in(mounts, &existing))
    })
}

/// Reads only the fields before the options. WSL does not escape spaces in those, and `procfs-core`
/// then rejects the whole table.
fn network_type_in(mounts: &str, path: &Path) -> Option<&'static str> {
    let containing = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(1);
        let mount_point = fields.next()?.replace("\\040", " ");
        path.starts_with(&mount_point)
            .then_some((mount_point.len(), fields.next()?))
    });
    // Of several mounts at one point, the last hides the others.
    let (_, kind) = containing.max_by_key(|(length, _)| *length)?;
    NETWORK_TYPES
        .split(' ')
        .find(|known| *known == kind.trim_start_matches("fuse."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn innermost_mount_decides() {
        let mounts = "a / ext4 rw\nb /home autofs rw\nc /home nfs4 rw\nd /home/x xfs rw\ne \
            /my\\040lab fuse.sshfs rw\n";
        let found = ["/home/a", "/home/x/a", "/homes", "/my lab"]
            .map(|path| network_type_in(mounts, path.as_ref()));
        assert_eq!(found, [Some("nfs4"), None, None, Some("sshfs")]);
    }

    #[test]
    fn options_may_contain_spaces() {
        let mounts = "a / ext4 rw 0 0\nb /host 9p rw,path=C:\\Program Files;uid=0 0 0\n";
        assert_eq!(network_type_in(mounts, "/host/a".as_ref()), Some("9p"));
    }
}
