// Command livenessprobe answers /healthz with what the CSI driver says to Probe.
//
// It takes the place of the Kubernetes project's program of that name, which the Go module proxy does not have.
package main

import (
	"context"
	"flag"
	"log"
	"net/http"
	"time"

	"github.com/kubernetes-csi/csi-lib-utils/connection"
	"github.com/kubernetes-csi/csi-lib-utils/metrics"
	"github.com/kubernetes-csi/csi-lib-utils/rpc"
)

func main() {
	socket := flag.String("csi-address", "/run/csi/socket", "socket of the driver")
	listen := flag.String("http-endpoint", ":9808", "address to serve /healthz on")
	limit := flag.Duration("probe-timeout", time.Second, "longest wait for the driver's answer")
	flag.Parse()

	driver, err := connection.Connect(context.Background(), *socket, metrics.NewCSIMetricsManager(""))
	if err != nil {
		log.Fatalf("no driver at %s: %v", *socket, err)
	}
	http.HandleFunc("/healthz", func(answer http.ResponseWriter, request *http.Request) {
		probe, cancel := context.WithTimeout(request.Context(), *limit)
		defer cancel()
		if ready, err := rpc.Probe(probe, driver); err != nil || !ready {
			http.Error(answer, "the driver is not ready", http.StatusInternalServerError)
			log.Printf("driver ready: %t, error: %v", ready, err)
		}
	})
	log.Fatal(http.ListenAndServe(*listen, nil))
}
