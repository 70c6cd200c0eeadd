// Package connection connects to Tercet. examples/README.md explains the variables.
package connection

import (
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/status"

	queuev1 "example.com/shop/tercet/queue/v1"
)

// Connect returns a stub, which connects when it is first used.
func Connect() (queuev1.QueueClient, error) {
	serviceConfig, err := os.ReadFile("proto/service-config.json")
	if err != nil {
		return nil, err
	}
	options, err := credentialOptions()
	if err != nil {
		return nil, err
	}

	options = append(options,
		grpc.WithDefaultServiceConfig(string(serviceConfig)),
		// By default, large calls are not retried.
		grpc.WithDefaultCallOptions(grpc.MaxRetryRPCBufferSize(20<<20)),
		// Without pings, an idle worker would never notice that its load balancer has died.
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 30 * time.Second}),
	)
	channel, err := grpc.NewClient(cmp.Or(os.Getenv("QUEUE_ADDRESS"), "127.0.0.1:7101"), options...)
	if err != nil {
		return nil, err
	}
	return queuev1.NewQueueClient(channel), nil
}

// IsTemporary reports whether the same call may succeed later.
func IsTemporary(err error) bool {
	switch status.Code(err) {
	case codes.Unavailable, codes.DeadlineExceeded, codes.ResourceExhausted:
		return true
	case codes.Canceled, codes.Internal:
		// A connection that breaks in the middle of a reply can cause these.
		return true
	default:
		return false
	}
}

func credentialOptions() ([]grpc.DialOption, error) {
	folder := os.Getenv("QUEUE_CERTS")
	key := keyFile(os.Getenv("QUEUE_KEY"))
	if (folder == "") != (key == "") {
		return nil, errors.New("set both QUEUE_CERTS and QUEUE_KEY, or neither")
	}
	if folder == "" {
		return []grpc.DialOption{grpc.WithTransportCredentials(insecure.NewCredentials())}, nil
	}

	tls, err := credentials.NewClientTLSFromFile(filepath.Join(folder, "ca.crt"), "")
	if err != nil {
		return nil, err
	}
	return []grpc.DialOption{grpc.WithTransportCredentials(tls), grpc.WithPerRPCCredentials(key)}, nil
}

// keyFile is the path of a key pair. It is read for each call, so that a rotated secret needs no restart.
type keyFile string

func (path keyFile) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	text, err := os.ReadFile(string(path))
	if err != nil {
		return nil, err
	}

	pair := strings.Join(strings.Fields(string(text)), ":")
	return map[string]string{"authorization": "Basic " + base64.StdEncoding.EncodeToString([]byte(pair))}, nil
}

func (keyFile) RequireTransportSecurity() bool {
	return true
}
