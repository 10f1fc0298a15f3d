// Block volumes: the subvolume holds one sparse file, which a loop device exposes while a pod uses it.

package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"golang.org/x/sys/unix"
)

// The group "disk", to which udev gives block devices.
const diskGroup = 6

// The StorageClass parameter that makes devices accessible to root only, as on a node without udev.
const rootOnlyParameter = "rootOnlyDevices"

type loopDevice struct {
	volume string
	file   *os.File
}

// The published devices by target path. The kernel releases a loop device when its last file is closed.
var loopDevices = map[string]loopDevice{}

func imagePath(id string) string { return filepath.Join(subvolumePath(id), "image") }

func needsImage(capability *csi.VolumeCapability) bool {
	return capability.GetBlock() != nil || isExt4(capability)
}

// sizeImage gives a new block or ext4 volume its size. It does nothing for any other volume.
func sizeImage(r *csi.CreateVolumeRequest) error {
	if !slices.ContainsFunc(r.VolumeCapabilities, needsImage) {
		return nil
	}
	image, err := os.OpenFile(imagePath(r.Name), os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	return errors.Join(image.Truncate(size(r.Name)), image.Close())
}

// openLoopDevice opens the volume's device. All pods share one, so that they share its page cache.
func openLoopDevice(id string) (*os.File, error) {
	for _, device := range loopDevices {
		if device.volume == id {
			return os.OpenFile(device.file.Name(), os.O_RDWR, 0)
		}
	}
	image, err := os.OpenFile(imagePath(id), os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	defer image.Close()
	control, err := os.Open("/dev/loop-control")
	if err != nil {
		return nil, err
	}
	defer control.Close()
	number, err := unix.IoctlRetInt(int(control.Fd()), unix.LOOP_CTL_GET_FREE)
	if err != nil {
		return nil, err
	}
	device, err := os.OpenFile(fmt.Sprintf("/dev/loop%d", number), os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	config := unix.LoopConfig{Fd: uint32(image.Fd()), Info: unix.LoopInfo64{Flags: unix.LO_FLAGS_AUTOCLEAR}}
	// If another process took the device first, the kubelet retries.
	if err := unix.IoctlLoopConfigure(int(device.Fd()), &config); err != nil {
		return nil, errors.Join(err, device.Close())
	}
	return device, nil
}

// publishBlock mounts a device node on the target path. The node is a new one, so that the host's keeps its owner.
func publishBlock(r *csi.NodePublishVolumeRequest) (err error) {
	if mounted(r.TargetPath) {
		return nil
	}
	device, err := openLoopDevice(r.VolumeId)
	if err != nil {
		return err
	}
	defer func() {
		if err != nil {
			device.Close()
		}
	}()
	var stat unix.Stat_t
	if err := unix.Fstat(int(device.Fd()), &stat); err != nil {
		return err
	}
	group, mode := diskGroup, os.FileMode(0o660)
	if r.VolumeContext[rootOnlyParameter] == "true" {
		group, mode = 0, 0o600
	}
	path := fmt.Sprintf("%s.%s.device", subvolumePath(r.VolumeId), filepath.Base(r.TargetPath))
	_ = os.Remove(path)
	if err := unix.Mknod(path, unix.S_IFBLK, int(stat.Rdev)); err != nil {
		return err
	}
	if err := errors.Join(os.Chown(path, 0, group), os.Chmod(path, mode), os.WriteFile(r.TargetPath, nil, 0o600)); err != nil {
		return err
	}
	if err := unix.Mount(path, r.TargetPath, "", unix.MS_BIND, ""); err != nil {
		return err
	}
	loopDevices[r.TargetPath] = loopDevice{r.VolumeId, device}
	return nil
}

// releaseLoopDevice releases the device of an unmounted target path, if it has one.
func releaseLoopDevice(target string) {
	if device, ok := loopDevices[target]; ok {
		device.file.Close()
		_ = os.Remove(fmt.Sprintf("%s.%s.device", subvolumePath(device.volume), filepath.Base(target)))
		delete(loopDevices, target)
	}
}
