//! The configuration of an embedded node.

use std::ffi::OsStr;
use std::io;
use std::path::Path;

use config::SetError;

/// The configuration of a node: a value for each directive of `redis.conf`.
//
// This wrapper keeps the fields of the internal type out of the public API. Because every use of
// the library starts by creating a `Config`, its constructors also register the modules.
#[derive(Clone, Debug)]
pub struct Config(pub(crate) config::Config);

impl Default for Config {
    fn default() -> Self {
        crate::modules::register();
        Config(config::Config::default())
    }
}

impl Config {
    /// Listens on this TCP port. 0 chooses any free port. (The directive `port 0` disables TCP
    /// instead.)
    pub fn port(self, port: u16) -> Self {
        Config(self.0.port(port))
    }

    /// Serves health checks, metrics and the dashboard on this TCP port, like the directive
    /// `http-port`. 0 chooses any free port. (The directive `http-port 0` disables HTTP instead.)
    pub fn http_port(self, port: u16) -> Self {
        Config(self.0.http_port(port))
    }

    /// Answers Sentinel clients on this TCP port, like the directive `sentinel-port`. 0 chooses
    /// any free port. Requires `failover-group`.
    pub fn sentinel_port(self, port: u16) -> Self {
        Config(self.0.sentinel_port(port))
    }

    /// Serves the cluster or failover group in proxy mode on this TCP port, like the directive
    /// `standalone-port`. 0 chooses any free port.
    pub fn standalone_port(self, port: u16) -> Self {
        Config(self.0.standalone_port(port))
    }

    /// Listens on these addresses, like the directive `bind`. By default, an embedded node listens
    /// on 127.0.0.1. `["0.0.0.0"]` means all IPv4 addresses.
    pub fn bind<A: AsRef<str>>(self, addresses: impl IntoIterator<Item = A>) -> Self {
        Config(self.0.bind(addresses))
    }

    /// Enables cluster mode, with `nodes.conf` and RDB snapshots stored in `dir`.
    pub fn cluster(self, dir: impl AsRef<Path>) -> Result<Self, SetError> {
        self.0.cluster(dir).map(Config)
    }

    /// Sets the working directory, which must exist. This also enables RDB snapshots, according to
    /// the directive `save`.
    pub fn dir(self, dir: impl AsRef<Path>) -> Result<Self, SetError> {
        self.0.dir(dir).map(Config)
    }

    /// Sets any directive, including immutable ones. `value` is written as for `CONFIG SET`.
    pub fn set(self, name: &str, value: impl AsRef<[u8]>) -> Result<Self, SetError> {
        self.0.set(name, value).map(Config)
    }

    /// Applies lines in the format of `redis.conf`, including `user` and `rename-command`.
    ///
    /// # Errors
    ///
    /// Fails if a directive is invalid. The error message includes the line.
    pub fn lines(self, text: impl AsRef<[u8]>) -> io::Result<Self> {
        self.0.lines(text).map(Config)
    }

    /// Parses arguments like the binary: an optional configuration file, followed by options such
    /// as `--maxmemory 1gb`. It also uses the binary's defaults, so the node listens on all
    /// addresses and saves snapshots.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be read, or if a directive is invalid. The error message includes
    /// the line.
    pub fn from_args<A: AsRef<OsStr>>(args: impl IntoIterator<Item = A>) -> io::Result<Self> {
        crate::modules::register();
        config::Config::from_args(args).map(Config)
    }
}
