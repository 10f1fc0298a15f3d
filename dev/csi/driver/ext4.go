// Volumes with the fsType ext4: the subvolume holds a disk image, which is mounted once for each pod.
//
// This imitates drivers such as LINSTOR. A snapshot or clone copies the image without freezing its file system, so
// recent changes are only in the copy's journal. The kernel refuses to mount one device both read-only and writable.

package main

import (
	"errors"
	"slices"

	"github.com/container-storage-interface/spec/lib/go/csi"
)

func isExt4(capability *csi.VolumeCapability) bool {
	return capability.GetMount().GetFsType() == "ext4"
}

// formatImage creates the file system of an empty ext4 volume. It does nothing for any other volume.
func formatImage(r *csi.CreateVolumeRequest) error {
	if r.VolumeContentSource != nil || !slices.ContainsFunc(r.VolumeCapabilities, isExt4) {
		return nil
	}
	return run("mke2fs", "-q", "-F", "-t", "ext4", "-m", "0", "-E", "lazy_journal_init", imagePath(r.Name))
}

// publishExt4 mounts the volume's device on the target path. A read-only mount does not replay the journal.
func publishExt4(r *csi.NodePublishVolumeRequest) error {
	if mounted(r.TargetPath) {
		return nil
	}

	options := "rw"
	if r.Readonly || r.VolumeCapability.GetAccessMode().GetMode() == csi.VolumeCapability_AccessMode_MULTI_NODE_READER_ONLY {
		options = "ro,norecovery"
	}

	device, err := openLoopDevice(r.VolumeId)
	if err != nil {
		return err
	}
	if err := run("mount", "-t", "ext4", "-o", options+",X-mount.mkdir", device.Name(), r.TargetPath); err != nil {
		return errors.Join(err, device.Close())
	}

	loopDevices[r.TargetPath] = loopDevice{r.VolumeId, device}
	return nil
}
