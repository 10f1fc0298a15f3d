// StorageClass parameters that imitate the limits of real storage.

package main

import (
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	// How long it takes to fill a volume from a snapshot or another volume, as on CephFS and Longhorn. A Go duration.
	copyDelayParameter = "copyDelay"
	// If "true", only one pod at a time may mount a volume, as with OpenEBS ZFS and LVM.
	singlePodParameter = "singlePod"
)

// When each copy was first requested, by volume name.
var copyStarts = map[string]time.Time{}

// The latest target path of each single-pod volume, by volume ID.
var singlePodTargets = map[string]string{}

// checkCopyDelay fails until the delay has passed. The source is copied only then, so a clone includes later writes.
func checkCopyDelay(r *csi.CreateVolumeRequest) error {
	value, isSet := r.Parameters[copyDelayParameter]
	if !isSet || r.VolumeContentSource == nil {
		return nil
	}
	delay, err := time.ParseDuration(value)
	if err != nil {
		return status.Errorf(codes.InvalidArgument, "%s: %v", copyDelayParameter, err)
	}

	if _, started := copyStarts[r.Name]; !started {
		copyStarts[r.Name] = time.Now()
	}
	if time.Since(copyStarts[r.Name]) < delay {
		return status.Error(codes.Aborted, "the copy is in progress")
	}
	return nil
}

// claimSinglePod fails if the volume allows only one pod, and another pod has mounted it.
func claimSinglePod(r *csi.NodePublishVolumeRequest) error {
	if r.VolumeContext[singlePodParameter] != "true" {
		return nil
	}
	if target := singlePodTargets[r.VolumeId]; target != r.TargetPath && mounted(target) {
		return status.Errorf(codes.Internal, "device already mounted at %s", target)
	}

	singlePodTargets[r.VolumeId] = r.TargetPath
	return nil
}
