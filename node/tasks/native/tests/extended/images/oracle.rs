//! Differential test of the unpacker: generated images must give the same tree as with umoci.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::ops::Range;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use mesh30k_native::{Confinement, remove_tree};
use tar::EntryType;

use super::{Images, Layer};
use crate::host::{NOBODY, is_root};

const NAMES: [&str; 3] = ["a", "b", "c"];
const DIRECTORY_MODES: [u32; 6] = [0o755, 0o755, 0o555, 0o1777, 0o300, 0];
const FILE_MODES: [u32; 5] = [0o644, 0o755, 0o444, 0o200, 0];
/// Each entry of a layer has an earlier time. A later one is that of a directory which no layer
/// lists.
const GENERATED_TIME_MAX: i64 = 1 << 24;

/// Writes valid layers over so few names that their entries often replace each other.
struct Generator {
    random: blake3::OutputReader,
    /// The paths that certainly exist.
    known: BTreeMap<PathBuf, EntryType>,
}

impl Generator {
    fn image(seed: u64) -> Vec<Vec<u8>> {
        let random = blake3::Hasher::new()
            .update(&seed.to_le_bytes())
            .finalize_xof();
        let mut generator = Self {
            random,
            known: BTreeMap::new(),
        };
        let base = Layer::new()
            .file("usr/lib/a", "base")
            .symlink("lib", generator.pick(&["usr/lib", "/usr/lib"]));
        let mut layers = vec![base.plain()];
        for _ in 0..generator.pick(&[2, 3, 4]) {
            let entries = generator.pick(&[5, 15, 30]);
            layers.push(
                (0..entries)
                    .fold(Layer::new(), |layer, _| generator.extend(layer))
                    .plain(),
            );
        }
        layers
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        let mut byte = [0];
        self.random.fill(&mut byte);
        choices[usize::from(byte[0]) % choices.len()]
    }

    fn extend(&mut self, mut layer: Layer) -> Layer {
        let name = self.pick(&NAMES);
        let content = format!("content {}", self.random.position());
        // Some entries go through a link, or into a directory that no layer lists.
        match self.pick(&[0, 1, 2, 3, 3, 3, 3, 3, 3, 3, 3, 3, 3, 3, 3, 3]) {
            0 => return layer.file(&format!("lib/{name}"), content),
            1 => return layer.file(&format!("lib/.wh.{name}"), ""),
            2 => return layer.file(&format!("./implied/{name}/file"), content),
            _ => {}
        }
        let mut dir = PathBuf::from("top");
        for _ in 0..self.pick(&[0, 1, 1, 2]) {
            dir.push(self.pick(&NAMES));
        }
        for parent in dir
            .ancestors()
            .collect::<Vec<_>>()
            .into_iter()
            .rev()
            .skip(1)
        {
            if self.known.get(parent) != Some(&EntryType::Directory) {
                layer = self.add(layer, EntryType::Directory, parent, "");
            }
        }
        let path = dir.join(name);
        let is_target =
            |(file, kind): &(&PathBuf, &EntryType)| kind.is_file() && !file.starts_with(&path);
        let targets: Vec<_> = self
            .known
            .iter()
            .filter(is_target)
            .map(|(file, _)| file.display().to_string())
            .collect();
        match self.pick(&[
            "file", "file", "file", "dir", "dir", "symlink", "link", "link", "fifo", "whiteout",
            "opaque",
        ]) {
            "dir" => self.add(layer, EntryType::Directory, &path, ""),
            "symlink" => {
                let target = self.pick(&["a", "../b", "/top/c", "/missing"]);
                self.add(layer, EntryType::Symlink, &path, target)
            }
            "link" if !targets.is_empty() => {
                let target = self.pick(&Vec::from_iter(&targets));
                self.add(layer, EntryType::Link, &path, target)
            }
            "fifo" => self.add(layer, EntryType::Fifo, &path, ""),
            "whiteout" => {
                self.known.retain(|known, _| !known.starts_with(&path));
                layer.file(&format!("{}/.wh.{name}", dir.display()), "")
            }
            "opaque" => {
                self.known
                    .retain(|known, _| *known == dir || !known.starts_with(&dir));
                layer.file(&format!("{}/.wh..wh..opq", dir.display()), "")
            }
            _ => self.add(layer, EntryType::Regular, &path, &content),
        }
    }

    fn add(&mut self, layer: Layer, kind: EntryType, path: &Path, data: &str) -> Layer {
        if !kind.is_dir() {
            self.known.retain(|known, _| !known.starts_with(path));
        }
        self.known.insert(path.to_owned(), kind);
        let mode = if kind.is_dir() {
            self.pick(&DIRECTORY_MODES)
        } else {
            self.pick(&FILE_MODES)
        };
        layer.add(kind, path.to_str().unwrap(), mode, data)
    }
}

/// Describes each entry below `root`: its type, mode, time and content, or its first name. It opens
/// closed entries.
fn describe(root: &Path) -> Vec<String> {
    let children = |dir: &Path| {
        let mut paths: Vec<_> = fs::read_dir(dir)
            .unwrap()
            .map(|entry| entry.unwrap().path())
            .collect();
        paths.sort();
        paths
    };
    let mut lines = Vec::new();
    let mut first_names = BTreeMap::new();
    let mut pending = children(root);
    while let Some(path) = pending.pop() {
        let name = path.strip_prefix(root).unwrap().display().to_string();
        let metadata = path.symlink_metadata().unwrap();
        let first_name = first_names
            .entry(metadata.ino())
            .or_insert_with(|| name.clone());
        if *first_name != name {
            lines.push(format!("{name} is {first_name}"));
            continue;
        }
        let mut content = String::new();
        if metadata.is_symlink() {
            content = path.read_link().unwrap().display().to_string();
        } else {
            fs::set_permissions(&path, Permissions::from_mode(0o700)).unwrap();
        }
        if metadata.is_dir() {
            pending.extend(children(&path));
        } else if metadata.is_file() {
            content = fs::read_to_string(&path).unwrap();
        }
        lines.push(format!(
            "{name} {:o} {} {content}",
            metadata.mode(),
            metadata.mtime().min(GENERATED_TIME_MAX)
        ));
    }
    lines
}

fn describe_with_umoci(layers: &[Vec<u8>]) -> Vec<String> {
    let dir = tempfile::tempdir().unwrap();
    for (index, layer) in layers.iter().enumerate() {
        fs::write(dir.path().join(format!("{index}.tar")), layer).unwrap();
    }
    let script = "umask 022; umoci init --layout image; umoci new --image image:a
        for layer in *.tar; do umoci raw add-layer --image image:a $layer; done
        umoci raw unpack --rootless --image image:a root";
    let output = Command::new("sh")
        .args(["-ec", script])
        .current_dir(&dir)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let lines = describe(&dir.path().join("root"));
    remove_tree(dir.path()).unwrap();
    lines
}

async fn compare(seeds: Range<u64>) {
    let images = Images::new(Confinement::Bubblewrap, is_root().then_some(NOBODY));
    let mut entries = 0;
    for seed in seeds {
        let layers = Generator::image(seed);
        let image = images
            .unpack(&layers)
            .await
            .unwrap_or_else(|failure| panic!("seed {seed}: {failure}"));
        let expected = describe_with_umoci(&layers);
        assert_eq!(describe(image.root.path()), expected, "seed {seed}");
        entries += expected.len();
    }
    println!("{entries} entries are equal");
}

#[tokio::test]
async fn some_trees_equal_those_of_umoci() {
    compare(0..5).await;
}

#[tokio::test]
#[ignore = "unpacks 200 images twice: make soak"]
async fn two_hundred_trees_equal_those_of_umoci() {
    compare(5..205).await;
}
