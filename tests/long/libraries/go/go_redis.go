package main

import (
	"context"
	"errors"
	"time"

	"github.com/redis/go-redis/v9"
)

var (
	name = "go-redis-" + redis.Version()
	ctx  = context.Background()
)

func connect(toReplicas bool) redis.UniversalClient {
	if isCluster {
		return redis.NewClusterClient(&redis.ClusterOptions{
			Addrs: seeds, TLSConfig: tlsConfig(), ReadOnly: toReplicas,
		})
	}
	return redis.NewFailoverClient(&redis.FailoverOptions{
		MasterName: "mymaster", SentinelAddrs: seeds, TLSConfig: tlsConfig(), ReplicaOnly: toReplicas,
	})
}

func write() {
	client := connect(false)
	repeat(name, "write", func(tag string) string {
		return outcomeOfCount(client.Incr(ctx, tag+name).Result())
	})
}

func read(workload string) {
	client := connect(true)
	repeat(name, workload, func(tag string) string {
		err := client.Get(ctx, tag+"present").Err()
		return outcomeOf(err, errors.Is(err, redis.Nil))
	})
}

func subscribe() {
	client := connect(false)
	for _, tag := range tags {
		go func() {
			for range client.SSubscribe(ctx, tag+"news").Channel() {
				report(name, "subscribe", tag, "ok")
			}
		}()
	}
	if isCluster {
		for _, tag := range tags {
			go resubscribe(tag)
		}
	}
}

// resubscribe does what the manual recommends: it reloads the topology and subscribes again when a subscription ends.
func resubscribe(tag string) {
	client := connect(false).(*redis.ClusterClient)
	for {
		subscription := client.SSubscribe(ctx, tag+"news")
		for receive(subscription, tag) {
		}
		subscription.Close()
		client.ReloadState(ctx)
		time.Sleep(interval)
	}
}

// receive reports whether the subscription still stands.
func receive(subscription *redis.PubSub, tag string) bool {
	received, err := subscription.Receive(ctx)
	switch received := received.(type) {
	case *redis.Message:
		report(name, "resubscribe", tag, "ok")
	case *redis.Subscription:
		return received.Kind != "sunsubscribe"
	}
	return err == nil
}
