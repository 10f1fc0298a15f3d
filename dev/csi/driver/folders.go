// Volumes whose directory comes from a template, as with csi-driver-nfs, but under parameters that Holdfast does not know.
//
// Like that driver, this one accepts an existing directory, unpacks a snapshot or clone over its files, and deletes it
// recursively. A symbolic link to the directory takes the place of the volume's subvolume.

package main

import (
	"maps"
	"os"
	"path/filepath"
	"strings"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	// The directory of the node that holds the volumes.
	shareParameter = "share"
	// The template of a volume's directory in the share. See expandFolder.
	folderParameter = "folder"
	// If "true", neither the volume's handle nor its attributes show the directory.
	opaqueParameter = "opaqueHandle"

	serverName = "files.holdfast.test"
)

// volumeName returns the name under which a volume or snapshot was created.
func volumeName(id string) string {
	if fields := strings.Split(id, "#"); len(fields) > 3 {
		id = fields[3]
	}
	return filepath.Base(id)
}

// folderOf returns the directory of a volume that has a template, and "" for any other.
func folderOf(id string) string {
	folder, _ := os.Readlink(subvolumePath(id))
	return folder
}

// expandFolder replaces <namespace> and <claim> with the PVC's namespace and name. <app> is NAME for a PVC called
// app-NAME, and is otherwise empty, like an annotation that only some PVCs have.
func expandFolder(parameters map[string]string) string {
	claim := parameters["csi.storage.k8s.io/pvc/name"]
	app, isApp := strings.CutPrefix(claim, "app-")
	if !isApp {
		app = ""
	}
	values := strings.NewReplacer("<namespace>", parameters["csi.storage.k8s.io/pvc/namespace"], "<claim>", claim, "<app>", app)
	return filepath.Clean(values.Replace(parameters[folderParameter]))
}

func copyFiles(source, target string) error {
	return run("cp", "-a", subvolumePath(source)+"/.", subvolumePath(target)+"/")
}

// createFolder creates a volume in the directory that the template names, and copies the volume or snapshot source to it.
func createFolder(r *csi.CreateVolumeRequest, source string) (*csi.CreateVolumeResponse, error) {
	share, subdir := r.Parameters[shareParameter], expandFolder(r.Parameters)
	if !filepath.IsAbs(share) || !filepath.IsLocal(subdir) || subdir == "." {
		return nil, status.Errorf(codes.InvalidArgument, "%q is not a directory below the share %q", subdir, share)
	}

	bytes := r.CapacityRange.GetRequiredBytes()
	if folderOf(r.Name) == "" {
		folder := filepath.Join(share, subdir)
		err := run("mkdir", "-p", "-m", "0777", folder)
		if err == nil {
			err = setSize(r.Name, bytes)
		}
		if err == nil {
			err = os.Symlink(folder, subvolumePath(r.Name))
		}
		if err == nil && source != "" {
			err = copyFiles(source, r.Name)
		}
		if err != nil {
			return nil, err
		}
	}

	volume := &csi.Volume{VolumeId: r.Name, CapacityBytes: bytes, ContentSource: r.VolumeContentSource, VolumeContext: maps.Clone(r.Parameters)}
	if r.Parameters[opaqueParameter] != "true" {
		volume.VolumeId = strings.Join([]string{serverName, strings.Trim(share, "/"), subdir, r.Name, ""}, "#")
		volume.VolumeContext["server"] = serverName
		volume.VolumeContext["subdir"] = subdir
	}
	return &csi.CreateVolumeResponse{Volume: volume}, nil
}

func removeFolder(id string) error {
	if err := os.RemoveAll(folderOf(id)); err != nil {
		return err
	}
	return os.Remove(subvolumePath(id))
}
