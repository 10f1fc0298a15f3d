// Storage on two nodes, enabled by -topology.
//
// A volume of a StorageClass with the parameter local=true, and its snapshots and clones, are usable on only one node,
// like LVM or ZFS volumes. Any other volume is usable on every node, like a network disk, but a ReadWriteOnce volume
// on only one at a time.
package main

import (
	"context"
	"flag"
	"os"
	"path/filepath"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const topologyKey = "btrfs.holdfast.test/node"

var topology = flag.Bool("topology", false, "support node-local volumes and enforce ReadWriteOnce")

// attachment is a volume that this node has published. The file lock ends with the process, so powering a node off
// detaches its volumes.
type attachment struct {
	lock    *os.File
	targets map[string]bool
}

var attachments = map[string]*attachment{}

func nodeFile(id string) string { return filepath.Join(*root, "node-"+volumeName(id)) }

// nodeOf returns the node of a local volume or snapshot, and "" for any other.
func nodeOf(id string) string {
	name, _ := os.ReadFile(nodeFile(id))
	return string(name)
}

func segment(node string) *csi.Topology {
	return &csi.Topology{Segments: map[string]string{topologyKey: node}}
}

// withTopology adds the checks and the topology fields to the calls of the driver.
func withTopology(c context.Context, request any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
	if !*topology {
		return next(c, request)
	}
	var err error
	switch r := request.(type) {
	case *csi.CreateVolumeRequest:
		err = place(r)
	case *csi.CreateSnapshotRequest:
		err = os.WriteFile(nodeFile(r.Name), []byte(nodeOf(r.SourceVolumeId)), 0o600)
	case *csi.NodePublishVolumeRequest:
		err = attach(r)
	}
	if err != nil {
		return nil, err
	}
	response, err := next(c, request)
	if err != nil {
		return nil, err
	}
	switch r := response.(type) {
	case *csi.GetPluginCapabilitiesResponse:
		service := &csi.PluginCapability_Service{Type: csi.PluginCapability_Service_VOLUME_ACCESSIBILITY_CONSTRAINTS}
		r.Capabilities = append(r.Capabilities, &csi.PluginCapability{Type: &csi.PluginCapability_Service_{Service: service}})
	case *csi.NodeGetInfoResponse:
		r.AccessibleTopology = segment(*node)
	case *csi.CreateVolumeResponse:
		if name := nodeOf(r.Volume.VolumeId); name != "" {
			r.Volume.AccessibleTopology = []*csi.Topology{segment(name)}
		}
	case *csi.NodeUnpublishVolumeResponse:
		detach(request.(*csi.NodeUnpublishVolumeRequest))
	}
	return response, nil
}

// place records the node that the scheduler selected for a local volume.
func place(r *csi.CreateVolumeRequest) error {
	selected := ""
	if preferred := r.AccessibilityRequirements.GetPreferred(); r.Parameters["local"] == "true" && len(preferred) > 0 {
		selected = preferred[0].Segments[topologyKey]
	}
	from := r.VolumeContentSource
	source := from.GetSnapshot().GetSnapshotId() + from.GetVolume().GetVolumeId()
	if source != "" && nodeOf(source) != selected {
		return status.Errorf(codes.InvalidArgument, "the source is on node %q, not on %q", nodeOf(source), selected)
	}
	return os.WriteFile(nodeFile(r.Name), []byte(selected), 0o600)
}

func attach(r *csi.NodePublishVolumeRequest) error {
	if name := nodeOf(r.VolumeId); name != "" && name != *node {
		return status.Errorf(codes.NotFound, "the volume is on node %q", name)
	}
	if r.VolumeCapability.GetAccessMode().GetMode() != csi.VolumeCapability_AccessMode_SINGLE_NODE_WRITER {
		return nil
	}
	if attachments[r.VolumeId] == nil {
		lock, err := os.Open(nodeFile(r.VolumeId))
		if err != nil {
			return err
		}
		if unix.Flock(int(lock.Fd()), unix.LOCK_EX|unix.LOCK_NB) != nil {
			_ = lock.Close()
			return status.Error(codes.FailedPrecondition, "the volume is in use on another node")
		}
		attachments[r.VolumeId] = &attachment{lock, map[string]bool{}}
	}
	attachments[r.VolumeId].targets[r.TargetPath] = true
	return nil
}

func detach(r *csi.NodeUnpublishVolumeRequest) {
	if a := attachments[r.VolumeId]; a != nil {
		if delete(a.targets, r.TargetPath); len(a.targets) == 0 {
			_ = a.lock.Close()
			delete(attachments, r.VolumeId)
		}
	}
}
