//! Local health issues that follow from outcomes, such as refused requests, and from resources that
//! are running out. The engine detects them (`core/health/`), also on a standalone server.
//!
//! They are only reported. No election or plan depends on them, because clients can cause some of
//! them, and because all nodes often have the same one.

use serde::{Deserialize, Serialize};

use super::health_issues::HealthIssueKind;

/// Something that keeps a node from serving its clients, or soon will.
/// [`ServiceIssue::describe`] explains each variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ServiceIssue {
    RefusesForMemory,
    RefusesForDisk,
    RefusesForReplicas,
    RefusesForCluster,
    RefusesForPrimary,
    RefusesForLoading,
    RefusesForScript,
    RefusesForMigration,
    RefusesConnections,
    PausesClients,
    OwnerUnreachable,
    ClientHandshakesFail,
    NodeHandshakesFail,
    CertificateInvalid,
    CertificateExpiring,
    CertificateNotReloaded,
    StandbyHeld,
    StandbyFailed,
    StandbyCopying,
    StandbyLags,
    NearMaxmemory,
    NearMemoryLimit,
    DiskSpaceLow,
    /// Only on a standalone server. Other nodes report their disk in every packet header.
    SlowDisk,
    /// Only on a standalone server, like `SlowDisk`.
    DiskHangs,
}

impl ServiceIssue {
    /// The kind of health issue, and a description phrased to follow the node's name.
    pub(super) fn describe(self) -> (HealthIssueKind, &'static str) {
        use HealthIssueKind as Kind;
        let refused = |words| (Kind::RequestsRefused, words);
        match self {
            Self::RefusesForMemory => refused("refuses writes, because its memory is full (OOM)"),
            Self::RefusesForDisk => refused("refuses writes, because it cannot save (MISCONF)"),
            Self::RefusesForReplicas => {
                refused("refuses writes, because too few replicas answer (NOREPLICAS)")
            }
            Self::RefusesForCluster => {
                refused("refuses requests, because their slots are not served (CLUSTERDOWN)")
            }
            Self::RefusesForPrimary => refused(
                "refuses requests, because it has no serving primary (MASTERDOWN, READONLY)",
            ),
            Self::RefusesForLoading => refused("refuses requests while it loads data (LOADING)"),
            Self::RefusesForScript => refused("refuses requests while a script runs (BUSY)"),
            Self::RefusesForMigration => {
                refused("refuses requests for keys that are split by a migration (TRYAGAIN)")
            }
            Self::RefusesConnections => {
                refused("refuses connections, because of maxclients or the limit on open files")
            }
            Self::PausesClients => refused("holds back requests, because of CLIENT PAUSE"),
            Self::OwnerUnreachable => {
                (Kind::OwnerUnreachable, "cannot forward requests to the owner of their keys")
            }
            Self::ClientHandshakesFail => {
                (Kind::TlsHandshakeFailure, "has failing TLS handshakes with clients")
            }
            Self::NodeHandshakesFail => {
                (Kind::TlsHandshakeFailure, "has failing TLS handshakes with other nodes")
            }
            Self::CertificateInvalid => (
                Kind::CertificateInvalid,
                "uses a TLS certificate that has expired or is not valid",
            ),
            Self::CertificateExpiring => {
                (Kind::CertificateExpiring, "uses a TLS certificate that expires soon")
            }
            Self::CertificateNotReloaded => (
                Kind::CertificateExpiring,
                "keeps its old TLS certificates, and rejects the new files",
            ),
            Self::StandbyHeld => {
                (Kind::StandbyHeld, "holds standby slots whose data the source may not have")
            }
            Self::StandbyFailed => {
                (Kind::StandbyIncomplete, "has standby slots that must be copied again")
            }
            Self::StandbyCopying => {
                (Kind::StandbyIncomplete, "has standby slots that are being cleared or copied")
            }
            Self::StandbyLags => {
                (Kind::StandbyLagging, "has standby slots over a minute behind their source")
            }
            Self::NearMaxmemory => {
                (Kind::MemoryLow, "uses over 90% of maxmemory, and has too few keys to evict")
            }
            Self::NearMemoryLimit => {
                (Kind::MemoryLow, "uses over 90% of the memory of its container or machine")
            }
            Self::DiskSpaceLow => (Kind::DiskSpaceLow, "is running out of disk space"),
            Self::SlowDisk => (Kind::SlowDisk, "has a slow disk"),
            Self::DiskHangs => (Kind::DiskFailure, "commits no writes, because its disk hangs"),
        }
    }
}
