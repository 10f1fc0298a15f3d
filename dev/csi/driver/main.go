// A CSI driver for tests: a volume is a btrfs subvolume, a snapshot a read-only btrfs snapshot.
// Only block and ext4 volumes enforce their sizes. All state is under -root, except for the directories of folders.go.
package main

import (
	"context"
	"errors"
	"flag"
	"log"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"sync"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"
)

var (
	root   = flag.String("root", "", "a directory on btrfs")
	socket = flag.String("socket", "", "path of the gRPC socket")
	node   = flag.String("node", "", "the node's name")
)

type driver struct {
	csi.UnimplementedIdentityServer
	csi.UnimplementedControllerServer
	csi.UnimplementedNodeServer
}

func subvolumePath(id string) string { return filepath.Join(*root, "v-"+volumeName(id)) }
func exists(id string) bool          { _, err := os.Stat(subvolumePath(id)); return err == nil }

func run(program string, args ...string) error {
	if out, err := exec.Command(program, args...).CombinedOutput(); err != nil {
		return status.Errorf(codes.Internal, "%s failed: %v: %s", program, err, out)
	}
	return nil
}

func subvolume(args ...string) error {
	return run("btrfs", append([]string{"subvolume"}, args...)...)
}

func size(id string) int64 {
	text, _ := os.ReadFile(subvolumePath(id) + ".size")
	n, _ := strconv.ParseInt(string(text), 10, 64)
	return n
}

func setSize(id string, bytes int64) error {
	return os.WriteFile(subvolumePath(id)+".size", []byte(strconv.FormatInt(bytes, 10)), 0o600)
}

// create creates the subvolume id, empty or as a snapshot of source, unless it exists.
func create(id, source string, bytes int64, flags ...string) error {
	if exists(id) {
		return nil
	}
	if source != "" && !exists(source) {
		return status.Error(codes.NotFound, source)
	}
	if err := setSize(id, bytes); err != nil {
		return err
	}
	if source == "" {
		return subvolume("create", subvolumePath(id))
	}
	if folderOf(source) != "" {
		return errors.Join(subvolume("create", subvolumePath(id)), copyFiles(source, id))
	}
	return subvolume(slices.Concat([]string{"snapshot"}, flags, []string{subvolumePath(source), subvolumePath(id)})...)
}

func remove(id string) error {
	if folderOf(id) != "" {
		if err := removeFolder(id); err != nil {
			return err
		}
	} else if exists(id) {
		if err := subvolume("delete", subvolumePath(id)); err != nil {
			return err
		}
	}
	return os.RemoveAll(subvolumePath(id) + ".size")
}

func mounted(path string) bool {
	var s unix.Statx_t
	return unix.Statx(unix.AT_FDCWD, path, 0, 0, &s) == nil && s.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0
}

func (driver) GetPluginInfo(context.Context, *csi.GetPluginInfoRequest) (*csi.GetPluginInfoResponse, error) {
	return &csi.GetPluginInfoResponse{Name: "btrfs.holdfast.test", VendorVersion: "1"}, nil
}

func (driver) Probe(context.Context, *csi.ProbeRequest) (*csi.ProbeResponse, error) {
	return &csi.ProbeResponse{}, nil
}

func (driver) GetPluginCapabilities(context.Context, *csi.GetPluginCapabilitiesRequest) (*csi.GetPluginCapabilitiesResponse, error) {
	service := &csi.PluginCapability_Service{Type: csi.PluginCapability_Service_CONTROLLER_SERVICE}
	return &csi.GetPluginCapabilitiesResponse{Capabilities: []*csi.PluginCapability{{Type: &csi.PluginCapability_Service_{Service: service}}}}, nil
}

func (driver) ControllerGetCapabilities(context.Context, *csi.ControllerGetCapabilitiesRequest) (*csi.ControllerGetCapabilitiesResponse, error) {
	response := &csi.ControllerGetCapabilitiesResponse{}
	for _, t := range []csi.ControllerServiceCapability_RPC_Type{
		csi.ControllerServiceCapability_RPC_CREATE_DELETE_VOLUME,
		csi.ControllerServiceCapability_RPC_CREATE_DELETE_SNAPSHOT,
		csi.ControllerServiceCapability_RPC_CLONE_VOLUME,
	} {
		rpc := &csi.ControllerServiceCapability_Rpc{Rpc: &csi.ControllerServiceCapability_RPC{Type: t}}
		response.Capabilities = append(response.Capabilities, &csi.ControllerServiceCapability{Type: rpc})
	}
	return response, nil
}

func (driver) CreateVolume(_ context.Context, r *csi.CreateVolumeRequest) (*csi.CreateVolumeResponse, error) {
	if err := checkCopyDelay(r); err != nil {
		return nil, err
	}

	from := r.VolumeContentSource
	source := from.GetSnapshot().GetSnapshotId() + from.GetVolume().GetVolumeId()
	if r.Parameters[folderParameter] != "" {
		return createFolder(r, source)
	}

	err := create(r.Name, source, r.CapacityRange.GetRequiredBytes())
	if err == nil {
		err = sizeImage(r)
	}
	if err == nil {
		err = formatImage(r)
	}

	volume := &csi.Volume{VolumeId: r.Name, CapacityBytes: size(r.Name), ContentSource: from, VolumeContext: r.Parameters}
	return &csi.CreateVolumeResponse{Volume: volume}, err
}

func (driver) DeleteVolume(_ context.Context, r *csi.DeleteVolumeRequest) (*csi.DeleteVolumeResponse, error) {
	return &csi.DeleteVolumeResponse{}, remove(r.VolumeId)
}

func (driver) CreateSnapshot(_ context.Context, r *csi.CreateSnapshotRequest) (*csi.CreateSnapshotResponse, error) {
	if err := create(r.Name, r.SourceVolumeId, size(r.SourceVolumeId), "-r"); err != nil {
		return nil, err
	}
	info, err := os.Stat(subvolumePath(r.Name) + ".size")
	if err != nil {
		return nil, err
	}
	return &csi.CreateSnapshotResponse{Snapshot: &csi.Snapshot{
		SnapshotId: r.Name, SourceVolumeId: r.SourceVolumeId, SizeBytes: size(r.Name),
		CreationTime: timestamppb.New(info.ModTime()), ReadyToUse: true,
	}}, nil
}

func (driver) DeleteSnapshot(_ context.Context, r *csi.DeleteSnapshotRequest) (*csi.DeleteSnapshotResponse, error) {
	return &csi.DeleteSnapshotResponse{}, remove(r.SnapshotId)
}

func (driver) NodeGetInfo(context.Context, *csi.NodeGetInfoRequest) (*csi.NodeGetInfoResponse, error) {
	return &csi.NodeGetInfoResponse{NodeId: *node}, nil
}

func (driver) NodeGetCapabilities(context.Context, *csi.NodeGetCapabilitiesRequest) (*csi.NodeGetCapabilitiesResponse, error) {
	return &csi.NodeGetCapabilitiesResponse{}, nil
}

func (driver) NodePublishVolume(_ context.Context, r *csi.NodePublishVolumeRequest) (*csi.NodePublishVolumeResponse, error) {
	if err := claimSinglePod(r); err != nil {
		return nil, err
	}

	if r.VolumeCapability.GetBlock() != nil {
		return &csi.NodePublishVolumeResponse{}, publishBlock(r)
	}
	if isExt4(r.VolumeCapability) {
		return &csi.NodePublishVolumeResponse{}, publishExt4(r)
	}

	err := os.MkdirAll(r.TargetPath, 0o750)
	if err == nil && !mounted(r.TargetPath) {
		err = unix.Mount(subvolumePath(r.VolumeId), r.TargetPath, "", unix.MS_BIND, "")
	}
	if err == nil && r.Readonly {
		err = unix.Mount("", r.TargetPath, "", unix.MS_BIND|unix.MS_REMOUNT|unix.MS_RDONLY, "")
	}
	return &csi.NodePublishVolumeResponse{}, err
}

func (driver) NodeUnpublishVolume(_ context.Context, r *csi.NodeUnpublishVolumeRequest) (*csi.NodeUnpublishVolumeResponse, error) {
	if mounted(r.TargetPath) {
		if err := unix.Unmount(r.TargetPath, 0); err != nil {
			return nil, err
		}
	}
	releaseLoopDevice(r.TargetPath)
	if err := os.Remove(r.TargetPath); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	return &csi.NodeUnpublishVolumeResponse{}, nil
}

func main() {
	flag.Parse()
	_ = os.Remove(*socket)
	listener, err := net.Listen("unix", *socket)
	if err != nil {
		log.Fatal(err)
	}
	var mutex sync.Mutex
	server := grpc.NewServer(grpc.UnaryInterceptor(func(c context.Context, r any, call *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
		mutex.Lock()
		defer mutex.Unlock()
		response, err := next(c, r)
		log.Println(call.FullMethod, err)
		return response, err
	}), grpc.ChainUnaryInterceptor(withTopology))
	csi.RegisterIdentityServer(server, driver{})
	csi.RegisterControllerServer(server, driver{})
	csi.RegisterNodeServer(server, driver{})
	log.Fatal(server.Serve(listener))
}
