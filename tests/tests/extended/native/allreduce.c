// Sums 8 MiB over all ranks, and prints a checksum of the result.
#include <mpi.h>
#include <stdio.h>

#define COUNT (1 << 20)
static unsigned long own[COUNT], sum[COUNT];

int main(int argc, char **argv) {
    int rank, size;
    MPI_Init(&argc, &argv);
    MPI_Comm_rank(MPI_COMM_WORLD, &rank);
    MPI_Comm_size(MPI_COMM_WORLD, &size);
    for (unsigned long i = 0; i < COUNT; i++) own[i] = i * (rank + 1) % 1009;
    MPI_Allreduce(own, sum, COUNT, MPI_UNSIGNED_LONG, MPI_SUM, MPI_COMM_WORLD);
    unsigned long checksum = 0;
    for (unsigned long i = 0; i < COUNT; i++) checksum = checksum * 31 + sum[i];
    if (rank == 0) printf("%d ranks: %lu\n", size, checksum);
    return MPI_Finalize();
}
