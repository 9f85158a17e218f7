//! Disks that do not give back what they took.

use d7y_types::ByteRange;

use super::*;
use crate::rotten::RottenDisk;

/// In the middle of `usr/big`.
const BAD: ByteRange = ByteRange { offset: 1 << 20, length: 4096 };

#[tokio::test(flavor = "multi_thread")]
async fn what_the_disk_does_not_give_back_comes_from_the_peer() {
    for driver in DRIVERS {
        let setting = Setting::new(driver, &[]).await;
        let layer = image()[0].layer.digest;
        setting.peer.fill();
        let device = setting.peer.directory(layer).join("device");
        let disk = RottenDisk::mount(setting.node.path().join("disk"), &device, BAD);
        setting.peer.devices_elsewhere.lock().insert(layer, disk.file());
        *setting.peer.mood.lock() = Mood::DiskFull;
        let root = setting.run("c1").await;
        check_files(&root).await;
    }
}
