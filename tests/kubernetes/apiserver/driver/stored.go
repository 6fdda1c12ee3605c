package main

import (
	"bytes"
	"context"

	"github.com/klauspost/compress/zstd"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// sideBySideBytes of neighbouring values are compressed together, as in a page of a store.
const sideBySideBytes = 64 << 10

// storedValues is how much of a resource a store holds, and how well that compresses.
type storedValues struct {
	Objects    int `json:"objects"`
	Bytes      int `json:"bytes"`
	Alone      int `json:"compressed_alone"`
	SideBySide int `json:"compressed_side_by_side"`
}

var compressor, _ = zstd.NewWriter(nil, zstd.WithEncoderCRC(false))

func compressedBytes(values ...[]byte) int {
	return len(compressor.EncodeAll(bytes.Join(values, nil), nil))
}

// surveyStore reads all objects of the modelled resources.
func surveyStore(ctx context.Context, endpoint string) (map[string]storedValues, error) {
	store, err := clientv3.New(clientv3.Config{Endpoints: []string{endpoint}, Logger: zap.NewNop()})
	if err != nil {
		return nil, err
	}
	defer store.Close()
	all := map[string]storedValues{}
	for _, resource := range modelledResources {
		listed, err := store.Get(ctx, resource.prefix, clientv3.WithPrefix())
		if err != nil {
			return nil, err
		}
		stored := storedValues{Objects: len(listed.Kvs)}
		var page []byte
		for number, kv := range listed.Kvs {
			stored.Bytes += len(kv.Value)
			stored.Alone += compressedBytes(kv.Value)
			page = append(page, kv.Value...)
			if len(page) >= sideBySideBytes || number == len(listed.Kvs)-1 {
				stored.SideBySide += compressedBytes(page)
				page = nil
			}
		}
		all[resource.name] = stored
	}
	return all, nil
}
