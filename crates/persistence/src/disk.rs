//! What a disk does for the formats of this crate.

use std::io::{self, Read, Seek, Write};

/// A folder of files. Names are plain: no folders below it.
pub trait Disk: Send + Sync {
    /// A new file; one that had the name is emptied.
    ///
    /// # Errors
    /// As the system reports them; so for all methods.
    fn create(&self, name: &str) -> io::Result<Box<dyn FileSink>>;

    /// An existing file, to be written on at its end.
    ///
    /// # Errors
    /// [`io::ErrorKind::NotFound`] if there is none.
    fn append(&self, name: &str) -> io::Result<Box<dyn FileSink>>;

    /// An existing file, to be read.
    ///
    /// # Errors
    /// [`io::ErrorKind::NotFound`] if there is none.
    fn open(&self, name: &str) -> io::Result<Box<dyn FileSource>>;

    /// Gives a file another name, in place of the file that had it.
    ///
    /// # Errors
    /// As the system reports them.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a file.
    ///
    /// # Errors
    /// [`io::ErrorKind::NotFound`] if there is none.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// The names of all files, sorted.
    ///
    /// # Errors
    /// As the system reports them.
    fn names(&self) -> io::Result<Vec<String>>;

    /// Makes creations, renames and removals durable.
    ///
    /// # Errors
    /// As the system reports them.
    fn sync_names(&self) -> io::Result<()>;
}

/// A file that is written at its end. `write` may take less than it is given.
pub trait FileSink: Write + Send {
    /// Makes what was written durable. After an error nobody knows what is on disk, and a second call
    /// that succeeds says nothing about it: the file is not to be relied on any more.
    ///
    /// # Errors
    /// As the system reports them.
    fn sync(&mut self) -> io::Result<()>;

    /// Cuts the file to this length and goes on there.
    ///
    /// # Errors
    /// As the system reports them.
    fn cut(&mut self, bytes: u64) -> io::Result<()>;
}

/// A file that is read.
pub trait FileSource: Read + Seek + Send {
    /// How long it is.
    ///
    /// # Errors
    /// As the system reports them.
    fn len(&self) -> io::Result<u64>;

    /// Whether there is nothing in it.
    ///
    /// # Errors
    /// As the system reports them.
    fn is_empty(&self) -> io::Result<bool> {
        self.len().map(|len| len == 0)
    }
}
