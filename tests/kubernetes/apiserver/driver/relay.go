package main

import (
	"context"
	"errors"
	"io"
	"math"
	"net"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
)

// relay passes gRPC calls on to a store, and shows each message to a tally.
type relay struct {
	*tally
	endpoint string
	server   *grpc.Server
	store    *grpc.ClientConn
}

// rawCodec leaves messages as they are.
type rawCodec struct{}

func (rawCodec) Name() string                        { return "proto" }
func (rawCodec) Marshal(message any) ([]byte, error) { return *message.(*[]byte), nil }
func (rawCodec) Unmarshal(data []byte, message any) error {
	*message.(*[]byte) = append([]byte(nil), data...)
	return nil
}

func startRelay(storeEndpoint string) (*relay, error) {
	store, err := grpc.NewClient(strings.TrimPrefix(storeEndpoint, "http://"),
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.ForceCodec(rawCodec{}), grpc.MaxCallRecvMsgSize(math.MaxInt32)))
	if err != nil {
		return nil, err
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	r := &relay{tally: newTally(), endpoint: "http://" + listener.Addr().String(), store: store}
	r.server = grpc.NewServer(grpc.ForceServerCodec(rawCodec{}), grpc.UnknownServiceHandler(r.pass),
		grpc.KeepaliveEnforcementPolicy(
			keepalive.EnforcementPolicy{MinTime: time.Second, PermitWithoutStream: true}))
	go r.server.Serve(listener)
	return r, nil
}

func (r *relay) stop() {
	r.server.Stop()
	r.store.Close()
}

func (r *relay) pass(_ any, client grpc.ServerStream) error {
	method, _ := grpc.MethodFromServerStream(client)
	headers, _ := metadata.FromIncomingContext(client.Context())
	ctx, cancel := context.WithCancel(metadata.NewOutgoingContext(client.Context(), headers))
	defer cancel()
	store, err := r.store.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, method)
	if err != nil {
		return err
	}
	call := &relayedCall{method: method[strings.LastIndex(method, "/")+1:]}
	go func() {
		defer store.CloseSend()
		var request []byte
		for client.RecvMsg(&request) == nil {
			r.sawRequest(call, request)
			if store.SendMsg(&request) != nil {
				return
			}
		}
	}()
	for {
		var answer []byte
		if err := store.RecvMsg(&answer); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		r.sawAnswer(call, answer)
		if err := client.SendMsg(&answer); err != nil {
			return err
		}
	}
}
