#!/bin/bash
# Starts Ray on the nodes of a Slurm allocation, and runs one gblend job on it. It was tried with Slurm 22.05 on two
# simulated nodes, and not on a real cluster.
#
#   sbatch --mem 64G jobs/cluster/slurm.sbatch train small-cpu --data /shared/data --out /shared/run --workers 4
#
# `gblend`, `ray` and `python3` must be on PATH on all nodes, and all need the same ~/.ray/auth_token, which
# `ray get-auth-token --generate` writes once. Flags of sbatch replace the sizes below: sbatch --nodes 4 --gpus-per-node 4
# Give the memory with --mem, --mem-per-cpu or --mem-per-gpu. The file sets none, because Slurm rejects two of them.
#SBATCH --job-name=gblend
#SBATCH --nodes=2
#SBATCH --ntasks-per-node=1
#SBATCH --cpus-per-task=16
#SBATCH --time=04:00:00
#SBATCH --signal=B:USR1@120
#SBATCH --requeue
#SBATCH --open-mode=append

set -u

# Other users can reach the nodes, and other jobs on them may run Ray, too.
export RAY_AUTH_MODE=${RAY_AUTH_MODE:-token} RAY_USAGE_STATS_ENABLED=0 RAY_USAGE_STATS_REPORT_URL=
port=$((20000 + SLURM_JOB_ID % 10000))
mapfile -t nodes < <(scontrol show hostnames "$SLURM_JOB_NODELIST")
head=${SLURMD_NODENAME:-${nodes[0]}} # The node on which this script runs.

# The head's address is that of its route to another node, to which nothing is sent. A name of Slurm need not be a host
# name, and Debian resolves a machine's own name to loopback.
peer=${nodes[-1]}
[ "$peer" = "$head" ] && peer=${nodes[0]}
peer_address=$(scontrol show node "$peer" | sed -n 's/.*NodeAddr=\([^ ]*\).*/\1/p')
route='import socket, sys; s = socket.socket(type=socket.SOCK_DGRAM); s.connect((sys.argv[1], 9)); print(s.getsockname()[0])'
if [ -z "$peer_address" ] || ! address=$(python3 -c "$route" "$peer_address" 2> /dev/null):$port; then
    echo "error: python3 on $head finds no IPv4 route to $peer (NodeAddr '$peer_address'); check PATH and slurm.conf" >&2
    exit 1
fi

# Ray would take the cores and the memory of the whole node. The paths of its sockets are too long for most TMPDIRs.
mebibytes=$((${SLURM_MEM_PER_CPU:-0} * SLURM_CPUS_PER_TASK + ${SLURM_MEM_PER_GPU:-0} * ${SLURM_GPUS_ON_NODE:-0}))
memory=$((${SLURM_MEM_PER_NODE:-$mebibytes} * 1024 * 1024))
node=(ray start --block --num-cpus="$SLURM_CPUS_PER_TASK" --num-gpus="${SLURM_GPUS_ON_NODE:-0}"
    --min-worker-port=0 --max-worker-port=0 --dashboard-agent-listen-port=0 --temp-dir="/tmp/ray-$SLURM_JOB_ID")
if [ "$memory" -gt 0 ]; then # With --mem 0, the job has all memory of the node.
    node+=(--memory=$((memory * 8 / 10)) --object-store-memory=$((memory / 10)))
fi
step=(srun --ntasks-per-node=1 --cpus-per-task="$SLURM_CPUS_PER_TASK")

"${step[@]}" --nodes=1 --ntasks=1 --nodelist="$head" \
    "${node[@]}" --head --node-ip-address="${address%:*}" --port="$port" --include-dashboard=false &

wait_for_nodes() {
    for _ in $(seq 60); do
        count=$(timeout 60 ray status --address="$address" 2> /dev/null | sed -n '/^Active:/,/^Pending:/p' | grep -c node_)
        [ "$count" -ge "$1" ] && return
        sleep 5
    done
    echo "error: only $count of $1 nodes have joined the Ray cluster at $address" >&2
    exit 1
}

wait_for_nodes 1
if [ "$SLURM_JOB_NUM_NODES" -gt 1 ]; then
    others=$((SLURM_JOB_NUM_NODES - 1))
    "${step[@]}" --nodes="$others" --ntasks="$others" --exclude="$head" "${node[@]}" --address="$address" &
    wait_for_nodes "$SLURM_JOB_NUM_NODES"
fi

# This script runs on the first node. Two minutes before the time limit, it gets USR1 while Ray still runs: the job
# saves its runs and exits, and the same command continues them in the next allocation.
is_out_of_time=
trap 'is_out_of_time=yes; kill -TERM $!' USR1
RAY_ADDRESS=$address gblend "$@" &
job=$!
wait $job
status=$?
if [ -n "$is_out_of_time" ]; then
    wait $job # The signal has ended the first wait.
    status=$?
    [ $status -eq 143 ] && scontrol requeue "$SLURM_JOB_ID"
fi
exit $status
