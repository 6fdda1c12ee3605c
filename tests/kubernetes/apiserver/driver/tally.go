package main

import (
	"bytes"
	"strings"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// callCount is what the calls of one kind have done to one resource.
type callCount struct {
	Calls int `json:"calls"`
	// Objects and Bytes are the values that were written, or the keys and values that were read.
	Objects int `json:"objects,omitempty"`
	Bytes   int `json:"bytes,omitempty"`
	// NewBytes is what updates take if they are compressed together with the value before.
	NewBytes int `json:"new_bytes,omitempty"`
	// Descending is the number of creates whose key is below the last one of its namespace.
	Descending int `json:"descending,omitempty"`
}

// tally counts the calls that a store gets, by resource and kind.
type tally struct {
	mu     sync.Mutex
	counts map[string]map[string]*callCount // nil until the count begins
	// The last value of each key, and the last key that was created in each folder.
	values, created map[string][]byte
}

// relayedCall is one call or stream.
type relayedCall struct {
	method string
	// What its answers count for.
	resource, kind string
	txn            *pb.TxnRequest
}

func newTally() *tally {
	return &tally{values: map[string][]byte{}, created: map[string][]byte{}}
}

func (t *tally) begin() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.counts = map[string]map[string]*callCount{}
}

func (t *tally) end() (counts map[string]map[string]*callCount) {
	t.mu.Lock()
	defer t.mu.Unlock()
	counts, t.counts = t.counts, nil
	return counts
}

// of gives the count to add to. Outside of the counted time, that is one which is thrown away.
func (t *tally) of(resource, kind string) *callCount {
	if t.counts == nil {
		return &callCount{}
	}
	if t.counts[resource] == nil {
		t.counts[resource] = map[string]*callCount{}
	}
	if t.counts[resource][kind] == nil {
		t.counts[resource][kind] = &callCount{}
	}
	return t.counts[resource][kind]
}

// resourceOf names the resource of a key or a prefix.
func resourceOf(key []byte) string {
	for _, resource := range modelledResources {
		if bytes.HasPrefix(key, []byte(resource.prefix)) || string(key)+"/" == resource.prefix {
			return resource.name
		}
	}
	// A watch or a list of all leases is nearly one of the node leases.
	if strings.TrimSuffix(string(key), "/") == "/registry/leases" {
		return nodeLeases
	}
	name, _, _ := strings.Cut(strings.TrimPrefix(string(key), "/registry/"), "/")
	return name
}

// decode reads a message. Both sides are real implementations of the protocol, so it cannot fail.
func decode[M proto.Message](data []byte, message M) M {
	if err := proto.Unmarshal(data, message); err != nil {
		fatal(err)
	}
	return message
}

func (t *tally) sawRequest(call *relayedCall, data []byte) {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch call.method {
	case "Txn":
		call.txn = decode(data, &pb.TxnRequest{})
		return // Its answer tells what it has done.
	case "Range", "RangeStream":
		t.classifyRange(call, decode(data, &pb.RangeRequest{}))
	case "Watch":
		request := decode(data, &pb.WatchRequest{})
		call.kind = "progress request"
		if create := request.GetCreateRequest(); create != nil {
			call.resource, call.kind = resourceOf(create.Key), "watch"
		} else if request.GetCancelRequest() != nil {
			call.kind = "cancel"
		}
	default:
		call.resource, call.kind = noResource, call.method
	}
	t.of(call.resource, call.kind).Calls++
}

func (t *tally) classifyRange(call *relayedCall, request *pb.RangeRequest) {
	call.resource = resourceOf(request.Key)
	switch {
	case request.CountOnly:
		call.kind = "count"
	case request.KeysOnly:
		call.kind = "list of keys"
	case len(request.RangeEnd) == 0:
		call.kind = "get"
	default:
		call.kind = "list"
	}
}

func (t *tally) sawAnswer(call *relayedCall, data []byte) {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch call.method {
	case "Txn":
		t.countTxn(call.txn, decode(data, &pb.TxnResponse{}))
	case "Range":
		t.countRange(call, decode(data, &pb.RangeResponse{}))
	case "RangeStream":
		t.countRange(call, decode(data, &pb.RangeStreamResponse{}).GetRangeResponse())
	case "Watch":
		for _, event := range decode(data, &pb.WatchResponse{}).Events {
			count := t.of(resourceOf(event.Kv.Key), "watch event")
			count.Objects++
			count.Bytes += proto.Size(event)
		}
	}
}

func (t *tally) countRange(call *relayedCall, answer *pb.RangeResponse) {
	count := t.of(call.resource, call.kind)
	for _, kv := range answer.GetKvs() {
		count.Objects++
		count.Bytes += len(kv.Key) + len(kv.Value)
	}
}

func (t *tally) countTxn(request *pb.TxnRequest, answer *pb.TxnResponse) {
	if !answer.Succeeded {
		t.of(resourceOf(request.Compare[0].Key), "conflict").Calls++
		return
	}
	for _, op := range request.Success {
		if put := op.GetRequestPut(); put != nil {
			t.countPut(put)
		} else if deletion := op.GetRequestDeleteRange(); deletion != nil {
			t.of(resourceOf(deletion.Key), "delete").Calls++
			delete(t.values, string(deletion.Key))
		}
	}
}

func (t *tally) countPut(put *pb.PutRequest) {
	before, isUpdate := t.values[string(put.Key)]
	t.values[string(put.Key)] = put.Value
	kind := "create"
	if isUpdate {
		kind = "update"
	}
	count := t.of(resourceOf(put.Key), kind)
	count.Calls++
	count.Objects++
	count.Bytes += len(put.Value)
	if isUpdate && t.counts != nil {
		count.NewBytes += compressedBytes(before, put.Value) - compressedBytes(before)
	} else if !isUpdate {
		folder := string(put.Key[:bytes.LastIndexByte(put.Key, '/')+1])
		if bytes.Compare(put.Key, t.created[folder]) < 0 {
			count.Descending++
		}
		t.created[folder] = put.Key
	}
}
