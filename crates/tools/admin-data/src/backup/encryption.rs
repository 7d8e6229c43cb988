//! Keys for backups in the `age` format. Writing needs only public keys.

use std::io::{Read, Write};
use std::path::{Path, PathBuf};

use age::armor::ArmoredReader;
use age::stream::{StreamReader, StreamWriter};
use age::{DecryptError, Decryptor, Encryptor, Identity, IdentityFile, Recipient};
use anyhow::{Context, bail, ensure};
use clap::Args;
use slotward_admin_client::access::read_secret;

/// File name suffix of encrypted files.
pub(super) const ENCRYPTED_SUFFIX: &str = ".age";
const IDENTITY_BYTES_MAX: u64 = 1 << 20;
/// Holds the text of an identity file, for containers that get their secrets as variables.
const IDENTITY_VARIABLE: &str = "BACKUP_IDENTITY";

/// The options of commands that read backups.
#[derive(Debug, Clone, Args)]
pub(super) struct IdentityOptions {
    /// Private key file for an encrypted backup, in age-keygen format; may be repeated. The variable
    /// BACKUP_IDENTITY can hold the key instead
    #[arg(long, value_name = "FILE")]
    identity: Vec<PathBuf>,
    /// File with the passphrase of an identity encrypted by `age --passphrase`
    #[arg(long, value_name = "FILE", requires = "identity")]
    passphrase_file: Option<PathBuf>,
}

#[derive(Default)]
pub(super) struct Keys {
    recipients: Vec<Box<dyn Recipient + Send + Sync>>,
    identities: Vec<Box<dyn Identity + Send + Sync>>,
    /// The files that the identities came from.
    sources: Vec<String>,
}

impl Keys {
    #[allow(deprecated, reason = "X25519 keys are what age-keygen makes by default")]
    pub(super) fn for_writing(recipients: &[String]) -> anyhow::Result<Keys> {
        let mut keys = Keys::default();
        for text in recipients.iter().map(|text| text.trim()) {
            ensure!(
                !text.contains("AGE-SECRET-KEY"),
                "--recipient takes the public key, which `age-keygen -y` prints"
            );
            keys.recipients.push(
                match (text.parse::<age::x25519::Recipient>(), text.parse::<age::pq::Recipient>()) {
                    (Ok(key), _) => Box::new(key),
                    (_, Ok(key)) => Box::new(key),
                    _ => bail!("--recipient '{text}' is not an age public key (age1…)"),
                },
            );
        }
        if keys.encrypts() {
            keys.encrypt(std::io::sink()).context("these recipients cannot be used together")?;
        }
        Ok(keys)
    }

    pub(super) fn for_reading(options: &IdentityOptions) -> anyhow::Result<Keys> {
        let mut keys = Keys::default();
        for path in &options.identity {
            ensure!(
                !path.to_string_lossy().contains("AGE-SECRET-KEY"),
                "--identity takes a file, not the key itself"
            );
            let identities = read_identities(path, options.passphrase_file.as_deref());
            keys.identities.extend(
                identities
                    .with_context(|| format!("cannot use the identity {}", path.display()))?,
            );
            keys.sources.push(path.display().to_string());
        }
        if let Some(text) = std::env::var(IDENTITY_VARIABLE).ok().filter(|text| !text.is_empty()) {
            let identities = parse_identities(&text);
            keys.identities.extend(identities.context(format!("cannot use {IDENTITY_VARIABLE}"))?);
            keys.sources.push(IDENTITY_VARIABLE.to_owned());
        }
        Ok(keys)
    }

    pub(super) fn encrypts(&self) -> bool {
        !self.recipients.is_empty()
    }

    pub(super) fn encrypt<W: Write>(&self, output: W) -> anyhow::Result<StreamWriter<W>> {
        let recipients = self.recipients.iter().map(|key| &**key as &dyn Recipient);
        Ok(Encryptor::with_recipients(recipients)?.wrap_output(output)?)
    }

    pub(super) fn decrypt<R: Read>(&self, input: R) -> anyhow::Result<StreamReader<R>> {
        ensure!(
            !self.identities.is_empty(),
            "the backup is encrypted: specify its private key with --identity"
        );
        match Decryptor::new(input)?
            .decrypt(self.identities.iter().map(|key| &**key as &dyn Identity))
        {
            Err(DecryptError::NoMatchingKeys) => {
                bail!("the backup is not encrypted for the key in {}", self.sources.join(", "))
            }
            reader => Ok(reader?),
        }
    }
}

fn read_identities(
    path: &Path,
    passphrase: Option<&Path>,
) -> anyhow::Result<Vec<Box<dyn Identity + Send + Sync>>> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)?.take(IDENTITY_BYTES_MAX).read_to_end(&mut bytes)?;
    let bytes = slotward_config::strip_bom(&bytes)?;
    let mut text = String::new();
    if let Ok(encrypted) = Decryptor::new(ArmoredReader::new(bytes.trim_ascii_start())) {
        let passphrase =
            passphrase.context("it is encrypted: specify its passphrase with --passphrase-file")?;
        let key = age::scrypt::Identity::new(read_secret(passphrase)?.into());
        let plain = encrypted.decrypt(std::iter::once(&key as &dyn Identity));
        plain
            .with_context(|| format!("the passphrase in {} is wrong", passphrase.display()))?
            .read_to_string(&mut text)?;
    } else {
        text = String::from_utf8_lossy(bytes).into_owned();
    }
    parse_identities(&text)
}

fn parse_identities(text: &str) -> anyhow::Result<Vec<Box<dyn Identity + Send + Sync>>> {
    let lines: Vec<&str> = text.split(['\r', '\n']).map(str::trim).collect();
    let identities = IdentityFile::from_buffer(lines.join("\n").as_bytes())?.into_identities()?;
    ensure!(!identities.is_empty(), "it holds no private key");
    Ok(identities)
}
