//go:build tools

// Package tools names the program that the scenarios on local-path build from this module.
package tools

import _ "github.com/rancher/local-path-provisioner"
