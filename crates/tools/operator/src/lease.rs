//! Leader election with a Lease. Expiry is measured on the observer's clock, so clock skew is harmless.

use std::time::{Duration, Instant};

use anyhow::anyhow;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use crate::api::{LEASE, MANAGER, Namespace, text};

const DURATION: Duration = Duration::from_secs(15);
/// The holder stops if a renewal takes this long, which is before the lease expires.
const RENEW_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) struct Lease {
    api: Namespace,
    identity: String,
}

impl Lease {
    pub(crate) fn new(api: Namespace, identity: String) -> Lease {
        Lease { api, identity }
    }

    /// Acquires the lease, and runs `work` until the lease is lost. Returns the reason for stopping.
    pub(crate) async fn hold_while(&self, work: impl Future<Output = ()>) -> anyhow::Error {
        self.acquire().await;
        tracing::info!("{} is the leader", self.identity);
        let renew = async {
            while timeout(RENEW_TIMEOUT, self.acquire()).await.is_ok() {
                sleep(RETRY_INTERVAL).await;
            }
        };
        tokio::select! {
            () = work => anyhow!("the controller stopped"),
            () = renew => anyhow!("the leader lease could not be renewed"),
        }
    }

    /// Lets another instance take over immediately.
    pub(crate) async fn release(&self) {
        if let Ok(Some(lease)) = self.api.get(LEASE, MANAGER).await
            && lease["spec"]["holderIdentity"] == self.identity
        {
            // On failure, the lease expires.
            let _result = self.update(&lease, "").await;
        }
    }

    async fn acquire(&self) {
        let mut last_change = (Value::Null, Instant::now());
        loop {
            match self.try_acquire(&mut last_change).await {
                Ok(true) => return,
                Ok(false) => {}
                Err(error) => tracing::warn!("cannot acquire the leader lease: {error}"),
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn try_acquire(&self, last_change: &mut (Value, Instant)) -> kube::Result<bool> {
        let Some(lease) = self.api.get(LEASE, MANAGER).await? else {
            return self.api.create(LEASE, MANAGER, held_by(&self.identity)).await.map(|()| true);
        };
        if lease["spec"] != last_change.0 {
            *last_change = (lease["spec"].clone(), Instant::now());
        }
        let is_free = ["", &self.identity].contains(&text(&lease["spec"]["holderIdentity"]));
        if !is_free && last_change.1.elapsed() < DURATION {
            return Ok(false);
        }
        self.update(&lease, &self.identity).await.map(|()| true)
    }

    /// Fails if the lease has changed since it was read.
    async fn update(&self, lease: &Value, holder: &str) -> kube::Result<()> {
        let mut patch = held_by(holder);
        patch["metadata"]["resourceVersion"] = lease["metadata"]["resourceVersion"].clone();
        self.api.patch(LEASE, MANAGER, &patch).await
    }
}

fn held_by(holder: &str) -> Value {
    json!({"spec": {
        "holderIdentity": holder,
        "leaseDurationSeconds": DURATION.as_secs(),
        "renewTime": MicroTime(Timestamp::now()),
    }})
}
