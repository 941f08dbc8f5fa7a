//! Converts between the port's types for detached work and the messages of `agent.proto`.

use bytes::Bytes;
use tresor_proto::v1;
use tresor_vocabulary::ids::{ItemId, JobId, PointId};

use super::array;
use crate::port::detached::{FilesWork, PointRead, ServeWork, TicketSecret};

pub fn point_read(point: &Bytes, item: &Bytes, manifest: &Bytes) -> Result<PointRead, String> {
    Ok(PointRead {
        point: PointId(array("point id", point)?),
        item: ItemId(array("item id", item)?),
        manifest: array("manifest hash", manifest)?,
    })
}

pub(super) fn serve_work(work: v1::ServeWork) -> Result<ServeWork, String> {
    Ok(ServeWork {
        of: point_read(&work.point, &work.item, &work.manifest)?,
        disks: work.disks,
        over_tls: match work.listen.as_str() {
            "" => false,
            "tls" => true,
            other => return Err(format!("{other:?} is no way to listen")),
        },
    })
}

pub(super) fn files_work(work: &v1::FilesWork) -> Result<FilesWork, String> {
    Ok(FilesWork {
        of: point_read(&work.point, &work.item, &work.manifest)?,
        secret: TicketSecret(array("secret of tickets", &work.secret)?),
    })
}

pub fn process((job, point): (JobId, PointId)) -> v1::Apart {
    v1::Apart {
        job: job.0,
        point: point.0.to_vec().into(),
    }
}
