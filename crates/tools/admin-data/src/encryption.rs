//! `slotward keygen` and `slotward decrypt`, and the key option of the tools that read a node's files.

use std::fs::{self, DirBuilder, File};
use std::io::{self, BufWriter, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use clap::Args;
use slotward_admin_client::output::{report, warn};
use slotward_admin_client::stop;
use slotward_encryption::{KeySet, key_store};
use slotward_system::sync_directory;

const CHUNK_BYTES: u64 = 1 << 20;

/// The option that names a key file.
#[derive(Debug, Clone, Args)]
pub struct KeyFileOption {
    /// Keys for local files that are encrypted at rest; new files get the first one
    #[arg(long, value_name = "FILE", env = "SLOTWARD_ENCRYPTION_KEY_FILE", global = true)]
    encryption_key_file: Option<std::ffi::OsString>,
}

impl KeyFileOption {
    /// Makes these the keys of the process. Unlike a node, a tool always reads unencrypted files too.
    pub fn load(&self) -> anyhow::Result<()> {
        if let Some(path) = self.encryption_key_file.as_ref().filter(|path| !path.is_empty()) {
            key_store().set_keys(KeySet::load(Path::new(path))?.or_plaintext())?;
        }
        Ok(())
    }
}

/// The options of `keygen`.
#[derive(Debug, Args)]
pub struct Keygen {
    /// A new file for the key, which only its owner can read [default: standard output]
    file: Option<PathBuf>,
}

/// Runs `keygen`.
pub fn keygen(options: &Keygen) -> anyhow::Result<()> {
    let keys = KeySet::generate()?;
    let text = keys.to_text();
    let Some(path) = &options.file else { return Ok(io::stdout().write_all(text.as_bytes())?) };
    let write = || {
        let mut file = create_private(path)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        sync_parent(path)
    };
    write().with_context(|| format!("cannot create {}", path.display()))?;
    report(&format!(
        "{} holds {}. Keep a copy: the data cannot be read without it.",
        path.display(),
        keys.current()
    ));
    Ok(())
}

/// The options of `decrypt`.
#[derive(Debug, Args)]
pub struct Decrypt {
    /// A file, or the AOF or data directory of a stopped node
    source: PathBuf,
    /// The unencrypted copy, which must not exist yet
    target: PathBuf,
    #[command(flatten)]
    keys: KeyFileOption,
}

/// Runs `decrypt`.
pub fn decrypt(options: &Decrypt) -> anyhow::Result<()> {
    let Decrypt { source, target, keys } = options;
    keys.load()?;
    stop::listen()?;
    let source =
        source.canonicalize().with_context(|| format!("cannot read {}", source.display()))?;
    ensure!(source.is_file() || source.is_dir(), "{} is not a file or directory", source.display());
    ensure!(target.symlink_metadata().is_err(), "{} exists already", target.display());
    let cannot_create = || format!("cannot create {}", target.display());
    let target = std::path::absolute(target).with_context(cannot_create)?;
    let parent = target.parent().with_context(cannot_create)?;
    let parent = parent.canonicalize().with_context(cannot_create)?;
    ensure!(!parent.starts_with(&source), "the copy must be outside {}", source.display());

    // A part of an AOF would load without an error, so the copy gets its name only once complete.
    let staging = parent.join(format!("slotward-decrypt-{}.unfinished", std::process::id()));
    DirBuilder::new().mode(0o700).create(&staging).with_context(cannot_create)?;
    let copy = staging.join("copy");
    let outcome = copy_tree(&source, &copy).and_then(|files| {
        fs::rename(&copy, &target)
            .and_then(|()| sync_directory(&parent))
            .with_context(cannot_create)?;
        Ok(files)
    });
    fs::remove_dir_all(&staging).with_context(|| format!("cannot remove {}", staging.display()))?;
    report(&match outcome? {
        1 => format!("Decrypted 1 file to {}.", target.display()),
        files => format!("Decrypted {files} files to {}.", target.display()),
    });
    Ok(())
}

/// Returns the number of files copied.
fn copy_tree(source: &Path, target: &Path) -> anyhow::Result<u64> {
    let context = || format!("cannot decrypt {}", source.display());
    let metadata = fs::metadata(source).with_context(context)?;
    if metadata.is_file() {
        return copy_file(source, target).with_context(context).map(|()| 1);
    }
    // Such as the node's Unix socket. Only root can read `lost+found`.
    if !metadata.is_dir() || source.ends_with("lost+found") {
        return Ok(0);
    }
    if source.is_symlink() {
        let linked = source.canonicalize()?;
        let is_inside = |path: &Path| path.canonicalize().is_ok_and(|it| it.starts_with(&linked));
        let is_loop = source.ancestors().skip(1).chain(target.parent()).any(is_inside);
        ensure!(!is_loop, "the symbolic link {} forms a loop", source.display());
    }
    DirBuilder::new().mode(0o700).create(target).with_context(context)?;
    let mut files = 0;
    for entry in fs::read_dir(source).with_context(context)? {
        let entry = entry?;
        files += copy_tree(&entry.path(), &target.join(entry.file_name()))?;
    }
    sync_directory(target)?;
    Ok(files)
}

fn copy_file(source: &Path, target: &Path) -> anyhow::Result<()> {
    let file = key_store().open(source)?;
    // Redis loads an AOF that ends in the middle of a command, but not one that ends in zeros.
    let len = file.torn_at().unwrap_or(file.len()?);
    if file.torn_at().is_some() {
        warn(&format!("{} is cut off: its copy has the first {len} bytes", source.display()));
    }
    let mut file = file.take(len);
    let mut out = BufWriter::with_capacity(CHUNK_BYTES as usize, create_private(target)?);
    while io::copy(&mut file.by_ref().take(CHUNK_BYTES), &mut out)? > 0 {
        stop::check()?;
    }
    Ok(out.into_inner()?.sync_all()?)
}

fn create_private(path: &Path) -> io::Result<File> {
    File::options().write(true).create_new(true).mode(0o600).open(path)
}

fn sync_parent(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), sync_directory)
}
