//! Container images in a bubblewrap sandbox.
//!
//! `bwrap` builds an ordinary sandbox, with the image at [`SOURCE_DIR`]. It must not get the image
//! as its root: it would follow the image's symbolic links while it still sees the host, and run
//! the image's shell without seccomp. Init then either makes the image its [`root`], or forks the
//! [`unpacker`], which adds a [`layer`] to it.
//!
//! Every path in an image is hostile, and is resolved with [`links::resolve`].

mod layer;
mod links;
mod root;
mod unpacker;

pub(in crate::linux) use self::root::{NEW_ROOT_DIR, SOURCE_DIR, View, change_root, obstacle};
pub(in crate::linux) use self::unpacker::{create_root, start_unpacker};
