//! Exports the configuration, and previews a configuration file.

use tokio::sync::Semaphore;
use tresor_coordinator_notify::secret::Secret;
use tresor_coordinator_security::Permission;
use tresor_coordinator_state::State;
use tresor_coordinator_state::channels::ChannelSpec;
use tresor_coordinator_view::RequestError;
use tresor_coordinator_view::config::{Channels, FILE_BYTES_MAX, Planner, export};
use tresor_coordinator_view::expiry::NewRetention;
use tresor_proto::v1;

use crate::rpc::caller::Caller;
use crate::rpc::context::Services;
use crate::rpc::permissions::Access;
use crate::rpc::refused::{Answer, Refused, denied};

const READER_BYTES_PER_ITEM: usize = 1 << 10;

/// A preview copies the configuration, or reads all points of a policy. Any reader may ask for one, so the others wait.
static PREVIEWS: Semaphore = Semaphore::const_new(2);

/// Runs a costly preview. Its thread keeps the permit, because it goes on when the caller hangs up.
pub(super) async fn run_preview<T: Send + 'static>(preview: impl FnOnce() -> T + Send + 'static) -> Answer<T> {
    let permit = PREVIEWS.acquire().await.expect("nobody closes the semaphore");
    let previewed = tresor_runtime::spawn_blocking(move || {
        let _permit = permit;
        preview()
    });
    previewed.await.map_err(|_| Refused::Bug("a preview panicked"))
}

struct Secrets {
    services: Services,
    is_admin: bool,
}

impl Channels for Secrets {
    fn open(&self, state: &State, name: &str) -> Option<(v1::ChannelRow, [String; 2])> {
        let channel = state.channels().get(&name.to_owned())?;
        let secret = Secret::unwrap(&channel.spec.secret, &self.services.key).unwrap_or_default();
        Some((
            self.services.channel_row(state, channel),
            [secret.url.clone(), secret.secret.clone()],
        ))
    }

    fn read(&self, state: &State, request: &v1::AddChannelRequest) -> Result<ChannelSpec, RequestError> {
        self.services
            .read_channel(state, request)
            .map_err(|refused| match refused {
                Refused::Request(error) => error,
                other => RequestError::invalid("", other.to_string()),
            })
    }

    fn compares_secrets(&self) -> bool {
        self.is_admin
    }
}

impl Services {
    pub(crate) async fn get_config(&self, _: &Caller, _: v1::GetConfigRequest) -> Answer<v1::ConfigFile> {
        self.look_long(|services, state| {
            let channels = Vec::from_iter(
                state
                    .channels()
                    .values()
                    .map(|channel| services.channel_row(state, channel)),
            );
            v1::ConfigFile {
                toml: export(state, &channels),
            }
        })
        .await
    }

    pub(crate) async fn preview_config(
        &self,
        caller: &Caller,
        message: v1::PreviewConfigRequest,
    ) -> Answer<v1::ConfigChanges> {
        self.handle.barrier().await?;
        let secrets = Secrets {
            services: self.clone(),
            is_admin: Access::With(Permission::ManageCluster).is_given_to(&caller.role),
        };
        run_preview(move || {
            let (services, presence) = (&secrets.services, secrets.services.presence());
            let planner = services
                .handle
                .read(|state| Planner::new(state, &presence, &services.zone));
            let (mut changes, retentions) = planner.plan_with_retentions(&message, &secrets)?;
            changes.points_expiring = Some(services.points_expiring(&retentions));
            Ok(changes)
        })
        .await?
    }

    pub(crate) async fn preview_large_config(
        &self,
        caller: &Caller,
        message: v1::PreviewConfigRequest,
    ) -> Answer<v1::ConfigChanges> {
        // A preview takes far more memory than its file. So a reader may only check a file that fits the cluster's size.
        let bytes_max = self
            .look(|state| Ok(FILE_BYTES_MAX + READER_BYTES_PER_ITEM * state.items().len()))
            .await?;
        if message.toml.len() > bytes_max && !Access::With(Permission::ManageItems).is_given_to(&caller.role) {
            return Err(denied(format!(
                "your role may check at most {bytes_max} bytes of configuration in a cluster of this size"
            )));
        }
        self.preview_config(caller, message).await
    }

    /// Frees the state after each item, because millions of points take seconds.
    pub(super) fn points_expiring(&self, items: &[NewRetention]) -> u64 {
        let count = |item: &NewRetention| self.handle.read(|state| item.points_expiring(state, self.now(state)));
        items.iter().map(count).sum::<usize>() as u64
    }
}
