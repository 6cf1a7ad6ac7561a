// Group-by for CSV files: counts the rows and sums one column for each value of another column.
//
//   colstats KEY_COLUMN VALUE_COLUMN   reads CSV (RFC 4180) with a header, and prints `key,rows,sum` sorted by key
//   colstats --merge                   reads such lines, and adds up those with the same key
//   colstats --mean                    does the same, but prints `key,rows,mean`
//
// Sums are integers of thousandths, so the total does not depend on how the input was split.

#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

typedef struct { char *bytes; size_t length; } Text;
typedef struct { Text key; int64_t rows, sum_milli; } Group;

static void write_all(int fd, const char *bytes, size_t length) {
    while (length > 0) {
        ssize_t written = write(fd, bytes, length);
        if (written <= 0) _Exit(1);
        bytes += written, length -= written;
    }
}

static _Noreturn void fail(int code, const char *message, const char *detail) {
    const char *parts[] = {"colstats: ", message, detail, "\n"};
    for (int i = 0; i < 4; i++) write_all(2, parts[i], strlen(parts[i]));
    _Exit(code);
}

static void *allocated(void *memory) {
    if (!memory) fail(1, "out of memory; split the input, or raise --memory", "");
    return memory;
}

// The unread input. A newline follows it, so that scanning a field needs no bounds check.
static char *next, *end;

static void read_input(void) {
    // A seekable input needs only one allocation.
    off_t start = lseek(0, 0, SEEK_CUR), size = start < 0 ? 0 : lseek(0, 0, SEEK_END);
    if (start >= 0) lseek(0, start, SEEK_SET);
    size_t length = 0, capacity = size + 65536;
    next = allocated(malloc(capacity));
    for (ssize_t count; (count = read(0, next + length, capacity - length - 1)) != 0;) {
        if (count < 0) fail(1, "cannot read stdin", "");
        length += count;
        if (length + 1 == capacity) next = allocated(realloc(next, capacity *= 2));
    }
    end = next + length;
    *end = '\n';
    if (length >= 3 && memcmp(next, "\xEF\xBB\xBF", 3) == 0) next += 3;
}

// Reads one field and removes its quotes in place. Returns whether the record has another field.
static inline int read_field(Text *field) {
    char *at = next, *to = 0;
    field->bytes = at;
    if (*at == '"') {
        for (to = at++; at < end; *to++ = *at++) {
            if (*at == '"' && *++at != '"') break;
        }
    }
    while (*at != ',' && *at != '\n') at++;
    if (!to) to = *at == '\n' && at > next && at[-1] == '\r' ? at - 1 : at;
    field->length = to - next;
    next = at + 1;
    return *at == ',';
}

// Parses a decimal number into thousandths, rounding half away from zero. Anything else counts as 0.
static int64_t parse_milli(Text text) {
    const char *at = text.bytes, *stop = at + text.length;
    while (at < stop && *at == ' ') at++;
    int is_negative = at < stop && *at == '-';
    if (at < stop && (*at == '-' || *at == '+')) at++;
    int64_t value = 0;
    for (; at < stop && *at >= '0' && *at <= '9'; at++) {
        if (value > INT64_MAX / 100000) fail(1, "a number is too large", "");
        value = value * 10 + (*at - '0');
    }
    value *= 1000;
    if (at < stop && *at == '.') {
        for (int place = 0; ++at < stop && *at >= '0' && *at <= '9'; place++) {
            if (place < 3) value += (*at - '0') * (place == 0 ? 100 : place == 1 ? 10 : 1);
            if (place == 3) value += *at >= '5';
        }
    }
    while (at < stop && *at == ' ') at++;
    return at < stop ? 0 : is_negative ? -value : value;
}

// A hash table with linear probing. Its size is a power of two, and it is at most half full.
static Group *groups;
static size_t slots, used;

static inline Group *find(Text key) {
    uint32_t hash = 2166136261u; // FNV-1a
    for (size_t i = 0; i < key.length; i++) hash = (hash ^ (uint8_t)key.bytes[i]) * 16777619u;
    for (;; hash++) {
        Group *group = &groups[hash & (slots - 1)];
        if (!group->key.bytes) return group;
        if (group->key.length == key.length && memcmp(group->key.bytes, key.bytes, key.length) == 0) return group;
    }
}

static void grow(void) {
    Group *old = groups;
    size_t old_slots = slots;
    slots = slots ? slots * 2 : 1024;
    groups = allocated(calloc(slots, sizeof(Group)));
    for (size_t i = 0; i < old_slots; i++) {
        if (old[i].key.bytes) *find(old[i].key) = old[i];
    }
    free(old);
}

// Adds up all remaining records. If `rows_column` is negative, each record counts as one row.
static void add_records(int key_column, int rows_column, int value_column) {
    while (next < end) {
        if (*next == '\n' || (*next == '\r' && next[1] == '\n')) {
            next++;
            continue;
        }
        Text key = {next, 0}, field;
        int64_t rows = 1, value_milli = 0;
        for (int column = 0, has_more = 1; has_more; column++) {
            has_more = read_field(&field);
            if (column == key_column) key = field;
            if (column == value_column) value_milli = parse_milli(field);
            if (column == rows_column) rows = parse_milli(field) / 1000;
        }
        if (used * 2 >= slots) grow();
        Group *group = find(key);
        if (!group->key.bytes) group->key = key, used++;
        group->rows += rows;
        if (__builtin_add_overflow(group->sum_milli, value_milli, &group->sum_milli)) fail(1, "a sum is too large", "");
    }
}

static char output[65536];
static size_t output_length;

static void put(char byte) {
    if (output_length == sizeof output) write_all(1, output, output_length), output_length = 0;
    output[output_length++] = byte;
}

static void put_number(uint64_t number, int digits_min) {
    if (number >= 10 || digits_min > 1) put_number(number / 10, digits_min - 1);
    put('0' + number % 10);
}

static void put_group(Group group, int is_mean) {
    int needs_quotes = 0;
    for (size_t i = 0; i < group.key.length; i++) needs_quotes |= memchr(",\"\r\n", group.key.bytes[i], 4) != 0;
    if (needs_quotes) put('"');
    for (size_t i = 0; i < group.key.length; i++) {
        if (group.key.bytes[i] == '"') put('"');
        put(group.key.bytes[i]);
    }
    if (needs_quotes) put('"');
    put(','), put_number(group.rows, 1), put(',');
    uint64_t magnitude = group.sum_milli < 0 ? -(uint64_t)group.sum_milli : (uint64_t)group.sum_milli;
    if (is_mean && group.rows > 0) magnitude = (magnitude + group.rows / 2) / group.rows;
    if (group.sum_milli < 0 && magnitude > 0) put('-');
    put_number(magnitude / 1000, 1), put('.'), put_number(magnitude % 1000, 3), put('\n');
}

static int compare_keys(const void *left, const void *right) {
    Text a = ((const Group *)left)->key, b = ((const Group *)right)->key;
    int order = memcmp(a.bytes, b.bytes, a.length < b.length ? a.length : b.length);
    return order ? order : (a.length > b.length) - (a.length < b.length);
}

// Reads the header and stores the position of each of the two names.
static void find_columns(char *names[2], int columns[2]) {
    Text field;
    columns[0] = columns[1] = -1;
    for (int column = 0, has_more = 1; has_more; column++) {
        has_more = read_field(&field);
        for (int i = 0; i < 2; i++) {
            int matches = strlen(names[i]) == field.length && memcmp(names[i], field.bytes, field.length) == 0;
            if (matches && columns[i] < 0) columns[i] = column;
        }
    }
    for (int i = 0; i < 2; i++) {
        if (columns[i] < 0) fail(1, "the header has no column named ", names[i]);
    }
}

int main(int argc, char **argv) {
    int is_mean = argc == 2 && strcmp(argv[1], "--mean") == 0;
    int is_merge = is_mean || (argc == 2 && strcmp(argv[1], "--merge") == 0), columns[2] = {0, 2};
    if (!is_merge && argc != 3) fail(2, "usage: colstats KEY_COLUMN VALUE_COLUMN | --merge | --mean", "");
    read_input();
    if (next == end) return 0;
    if (!is_merge) find_columns(argv + 1, columns);
    add_records(columns[0], is_merge ? 1 : -1, columns[1]);

    size_t count = 0;
    for (size_t i = 0; i < slots; i++) {
        if (groups[i].key.bytes) groups[count++] = groups[i];
    }
    qsort(groups, count, sizeof(Group), compare_keys);
    for (size_t i = 0; i < count; i++) put_group(groups[i], is_mean);
    write_all(1, output, output_length);
    return 0;
}
