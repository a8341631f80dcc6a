//! The `tls-*` directives in the form that `io::tls` takes.

use base::io::tls::{ClientAuth, NameField, TlsIdentity, TlsSettings};

use super::{Config, TlsAuthClients, TlsAuthClientsUser};

impl Config {
    /// `tls-auth-clients-user`.
    pub fn tls_name_field(&self) -> Option<NameField> {
        match self.tls_auth_clients_user {
            TlsAuthClientsUser::Off => None,
            TlsAuthClientsUser::CommonName => Some(NameField::CommonName),
            TlsAuthClientsUser::Uri => Some(NameField::Uri),
        }
    }

    /// The TLS directives, with paths instead of file names.
    pub fn tls_settings(&self) -> TlsSettings {
        let path = |name: &Option<Vec<u8>>| name.as_ref().map(|name| self.path(name));
        let text = |value: &Option<Vec<u8>>| {
            value.as_ref().map(|value| String::from_utf8_lossy(value).into_owned())
        };
        let secrets = if self.has_bus() { self.accepted_secrets() } else { Vec::new() };

        TlsSettings {
            has_port: [self.tls_port, self.sentinel_tls_port, self.standalone_tls_port] != [0; 3],
            has_http_port: self.http_tls_port != 0,
            replication: self.tls_replication,
            cluster: self.tls_cluster,
            cluster_secrets: secrets.into_iter().map(|secret| secret.map(<[u8]>::to_vec)).collect(),
            server: TlsIdentity {
                certificate: path(&self.tls_cert_file),
                key: path(&self.tls_key_file),
                password: self.tls_key_file_pass.clone(),
            },
            client: TlsIdentity {
                certificate: path(&self.tls_client_cert_file),
                key: path(&self.tls_client_key_file),
                password: self.tls_client_key_file_pass.clone(),
            },
            ca_file: path(&self.tls_ca_cert_file),
            ca_directory: path(&self.tls_ca_cert_dir),
            has_dh_params: self.tls_dh_params_file.is_some(),
            client_auth: match self.tls_auth_clients {
                TlsAuthClients::No => ClientAuth::Off,
                TlsAuthClients::Optional => ClientAuth::Optional,
                TlsAuthClients::Yes => ClientAuth::Required,
            },
            protocols: text(&self.tls_protocols),
            ciphers: text(&self.tls_ciphers),
            ciphersuites: text(&self.tls_ciphersuites),
            groups: text(&self.tls_groups),
            prefers_server_ciphers: self.tls_prefer_server_ciphers,
            session_cache: self
                .tls_session_caching
                .then_some((self.tls_session_cache_size, self.tls_session_cache_timeout)),
        }
    }
}
