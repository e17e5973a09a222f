// Command csi-node-driver-registrar shows the kubelet where the CSI driver's socket is.
//
// It takes the place of the Kubernetes project's program of that name, which the Go module proxy does not have, and
// speaks the kubelet's own interface for plugins.
package main

import (
	"context"
	"errors"
	"flag"
	"io/fs"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"

	"github.com/kubernetes-csi/csi-lib-utils/connection"
	"github.com/kubernetes-csi/csi-lib-utils/metrics"
	"github.com/kubernetes-csi/csi-lib-utils/rpc"
	"google.golang.org/grpc"
	plugins "k8s.io/kubelet/pkg/apis/pluginregistration/v1"
)

// plugin is what the kubelet is told of the driver.
type plugin struct {
	plugins.UnsafeRegistrationServer
	info *plugins.PluginInfo
}

func (p plugin) GetInfo(context.Context, *plugins.InfoRequest) (*plugins.PluginInfo, error) {
	return p.info, nil
}

func (p plugin) NotifyRegistrationStatus(
	_ context.Context, status *plugins.RegistrationStatus,
) (*plugins.RegistrationStatusResponse, error) {
	if !status.PluginRegistered {
		log.Fatalf("the kubelet does not take %s: %s", p.info.Name, status.Error)
	}
	log.Printf("%s is registered", p.info.Name)
	return &plugins.RegistrationStatusResponse{}, nil
}

func main() {
	socket := flag.String("csi-address", "/run/csi/socket", "socket of the driver")
	seen := flag.String("kubelet-registration-path", "", "the same socket, as the kubelet sees it")
	folder := flag.String("plugin-registration-path", "/registration", "folder in which the kubelet looks for plugins")
	listen := flag.String("http-endpoint", "", "address to serve /healthz on")
	flag.Parse()

	name, err := askName(*socket)
	if err != nil {
		log.Fatalf("no driver at %s: %v", *socket, err)
	}
	own := filepath.Join(*folder, name+"-reg.sock")
	if err := os.Remove(own); err != nil && !errors.Is(err, fs.ErrNotExist) {
		log.Fatal(err)
	}
	listener, err := net.Listen("unix", own)
	if err != nil {
		log.Fatal(err)
	}
	if *listen != "" {
		http.HandleFunc("/healthz", func(http.ResponseWriter, *http.Request) {})
		go func() { log.Fatal(http.ListenAndServe(*listen, nil)) }()
	}
	info := &plugins.PluginInfo{
		Type: plugins.CSIPlugin, Name: name, Endpoint: *seen, SupportedVersions: []string{"1.0.0"},
	}
	server := grpc.NewServer()
	plugins.RegisterRegistrationServer(server, plugin{info: info})
	ended, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	context.AfterFunc(ended, server.Stop)
	if err := server.Serve(listener); err != nil {
		log.Fatal(err)
	}
}

func askName(socket string) (string, error) {
	ctx := context.Background()
	driver, err := connection.Connect(ctx, socket, metrics.NewCSIMetricsManager(""))
	if err != nil {
		return "", err
	}
	defer driver.Close()
	return rpc.GetDriverName(ctx, driver)
}
