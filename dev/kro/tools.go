//go:build tools

// Package tools names the program that the GitOps tests build from this module.
package tools

import _ "github.com/kubernetes-sigs/kro/cmd/controller"
